//! Panels with their queries, and the JSON that Grafana imports.

use serde_json::{Value, json};

/// A page of panels.
pub struct Dashboard {
    /// Part of the file's name, and of Grafana's URL.
    pub id: &'static str,
    pub title: &'static str,
    pub panels: Vec<Panel>,
}

/// One chart.
pub struct Panel {
    pub title: &'static str,
    pub kind: Kind,
    /// As Grafana names it.
    pub unit: &'static str,
    /// The values from which it is yellow and red, if any.
    pub limits: Option<[f64; 2]>,
    pub queries: Vec<Query>,
}

/// One line of a chart.
pub struct Query {
    /// In PromQL.
    pub expr: String,
    /// With `{{label}}` for the value of a label.
    pub legend: &'static str,
    /// Why it may return nothing on a healthy cluster; `None` if it may not.
    pub empty: Option<&'static str>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Lines over time.
    Lines,
    /// The last value, large.
    Number,
    /// Rows by legend, time from left to right, coloured by value.
    Rows,
    /// Buckets of a histogram from top to bottom, time from left to right.
    Heat,
}

impl Panel {
    pub fn new(title: &'static str, kind: Kind, unit: &'static str, queries: Vec<Query>) -> Self {
        Self { title, kind, unit, limits: None, queries }
    }

    /// Yellow from the first value on, red from the second.
    pub fn limits(self, yellow: f64, red: f64) -> Self {
        Self { limits: Some([yellow, red]), ..self }
    }

    fn json(&self, id: usize, place: Value) -> Value {
        let (kind, format) = match self.kind {
            Kind::Lines => ("timeseries", "time_series"),
            Kind::Number => ("stat", "time_series"),
            Kind::Rows => ("status-history", "time_series"),
            Kind::Heat => ("heatmap", "heatmap"),
        };
        let targets = self.queries.iter().zip('A'..).map(|(query, letter)| {
            json!({
                "refId": letter.to_string(),
                "datasource": SOURCE.clone(),
                "expr": query.expr,
                "legendFormat": query.legend,
                "format": format,
            })
        });
        let step = |color: &str, value: Option<f64>| json!({"color": color, "value": value});
        let mut steps = vec![step("green", None)];
        if let Some([yellow, red]) = self.limits {
            steps.extend([step("yellow", Some(yellow)), step("red", Some(red))]);
        }
        json!({
            "id": id,
            "type": kind,
            "title": self.title,
            "datasource": SOURCE.clone(),
            "gridPos": place,
            "targets": targets.collect::<Vec<_>>(),
            "fieldConfig": {
                "defaults": {
                    "unit": self.unit,
                    "color": {"mode": if self.limits.is_some() { "thresholds" } else { "palette-classic" }},
                    "thresholds": {"mode": "absolute", "steps": steps},
                },
                "overrides": [],
            },
            "options": if self.kind == Kind::Heat { json!({"calculate": false, "yAxis": {"unit": "s"}}) } else { json!({}) },
        })
    }
}

/// The Prometheus that is chosen at the top of the page.
static SOURCE: std::sync::LazyLock<Value> =
    std::sync::LazyLock::new(|| json!({"type": "prometheus", "uid": "${datasource}"}));

impl Query {
    pub fn new(expr: impl Into<String>, legend: &'static str) -> Self {
        Self { expr: expr.into(), legend, empty: None }
    }

    /// Says why it may return nothing on a healthy cluster.
    pub fn empty_because(self, why: &'static str) -> Self {
        Self { empty: Some(why), ..self }
    }
}

impl Dashboard {
    pub fn file_name(&self) -> String {
        format!("tidings-{}.json", self.id)
    }

    /// What Grafana imports.
    pub fn json(&self) -> String {
        let mut panels = Vec::new();
        // Grafana's grid is 24 wide; a row ends where the next panel does not fit.
        let (mut x, mut y, mut row) = (0, 0, 0);
        for (at, panel) in self.panels.iter().enumerate() {
            let (width, height) = match panel.kind {
                Kind::Number => (4, 4),
                Kind::Lines => (12, 8),
                Kind::Rows | Kind::Heat => (24, 8),
            };
            if x + width > 24 {
                (x, y, row) = (0, y + row, 0);
            }
            panels.push(panel.json(at + 1, json!({"x": x, "y": y, "w": width, "h": height})));
            (x, row) = (x + width, row.max(height));
        }
        let dashboard = json!({
            "uid": format!("tidings-{}", self.id),
            "title": format!("Tidings: {}", self.title),
            "tags": ["tidings"],
            "schemaVersion": 38,
            "version": 1,
            "editable": true,
            "refresh": "30s",
            "time": {"from": "now-3h", "to": "now"},
            "links": [{"type": "dashboards", "title": "Tidings", "tags": ["tidings"], "asDropdown": true, "keepTime": true}],
            "templating": {"list": [
                {"name": "datasource", "type": "datasource", "query": "prometheus", "label": "Prometheus"},
            ]},
            "annotations": {"list": []},
            "panels": panels,
        });
        format!("{dashboard:#}\n")
    }
}
