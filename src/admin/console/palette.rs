//! Checks the console's colours against the WCAG AA contrast ratios.

use std::collections::HashMap;

const STYLE: &str = include_str!("console.css");
/// Foreground and background pairs used for text.
const TEXTS: [(&str, &str); 17] = [
    ("text", "page"),
    ("text", "card"),
    ("muted", "page"),
    ("muted", "card"),
    ("link", "page"),
    ("link", "card"),
    ("good", "page"),
    ("good", "card"),
    ("bad", "page"),
    ("bad", "card"),
    ("bad", "bad-page"),
    ("text", "bad-page"),
    ("warn", "warn-page"),
    ("text", "warn-page"),
    ("page", "link"),
    ("link", "bad-page"),
    ("link", "warn-page"),
];
/// Foreground and background pairs used for graphics.
const SHAPES: [(&str, &str); 12] = [
    ("teal", "card"),
    ("violet", "card"),
    ("bad", "page"),
    ("owned", "card"),
    ("held", "card"),
    ("moving", "card"),
    ("line", "card"),
    ("line", "page"),
    ("owned", "page"),
    ("held", "page"),
    ("moving", "page"),
    ("link", "page"),
];

fn palette(css: &str) -> HashMap<&str, [u8; 3]> {
    let declared = css.lines().filter_map(|line| line.trim().strip_prefix("--")?.strip_suffix(';')?.split_once(": #"));
    declared
        .map(|(name, hex)| {
            let mut rgb = [0; 3];
            hex::decode_to_slice(hex, &mut rgb).unwrap();
            (name, rgb)
        })
        .collect()
}

/// Relative luminance as defined by WCAG 2.
fn luminance(rgb: [u8; 3]) -> f64 {
    let [r, g, b] = rgb.map(|channel| {
        let channel = f64::from(channel) / 255.0;
        if channel <= 0.04045 { channel / 12.92 } else { ((channel + 0.055) / 1.055).powf(2.4) }
    });
    0.2126 * r + 0.7152 * g + 0.0722 * b
}

fn contrast(one: [u8; 3], other: [u8; 3]) -> f64 {
    let one = luminance(one);
    let other = luminance(other);
    (one.max(other) + 0.05) / (one.min(other) + 0.05)
}

#[test]
fn both_themes_meet_contrast_ratios() {
    assert!((contrast([0; 3], [255; 3]) - 21.0).abs() < 1e-9);
    let (light, dark) = STYLE.split_once("prefers-color-scheme: dark").unwrap();
    let light = palette(light);
    let dark = palette(dark);
    assert_eq!(light.len(), dark.len());
    let mut weak = Vec::new();
    for (scheme, colours) in [("light", &light), ("dark", &dark)] {
        for (pairs, min_ratio) in [(&TEXTS[..], 4.5), (&SHAPES[..], 3.0)] {
            for (front, back) in pairs {
                let found = contrast(colours[front], colours[back]);
                if found < min_ratio {
                    weak.push(format!("{scheme}: contrast of {front} on {back} is {found:.2}, below {min_ratio}"));
                }
            }
        }
        let apart = contrast(colours["owned"], colours["held"]);
        if apart < 1.5 {
            weak.push(format!("{scheme}: owned and held look the same ({apart:.2})"));
        }
    }
    assert!(weak.is_empty(), "{}", weak.join("\n"));
    for name in light.keys() {
        assert!(STYLE.contains(&format!("var(--{name})")), "{name} is not used");
    }
}
