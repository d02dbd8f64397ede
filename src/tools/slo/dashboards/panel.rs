//! The dashboard model and its Grafana JSON encoding.

use serde_json::{Value, json};

/// The histogram whose buckets carry trace IDs.
const EXEMPLAR_METRIC: &str = "tidings_announce_duration_seconds_bucket";
/// Selects the nodes chosen with the dashboard's variables.
const NODE_FILTER: &str = r#"and on (instance) tidings_node_info{region=~"$region",node=~"$node"}"#;

pub struct Dashboard {
    /// Used in the file name and the Grafana UID.
    pub id: &'static str,
    pub title: &'static str,
    pub panels: Vec<Panel>,
}

pub struct Panel {
    pub title: &'static str,
    pub description: &'static str,
    pub kind: PanelKind,
    /// Grafana unit identifier, such as `reqps`.
    pub unit: &'static str,
    /// Warning and critical thresholds.
    pub thresholds: Option<[f64; 2]>,
    pub queries: Vec<Query>,
}

pub struct Query {
    /// PromQL expression.
    pub expr: String,
    /// Legend template; `{{label}}` expands to a label value.
    pub legend: &'static str,
    /// The reason the result may be empty on a healthy cluster, or `None` if it must have data.
    pub empty: Option<&'static str>,
}

/// A Grafana visualisation type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PanelKind {
    TimeSeries,
    Stat,
    StatusHistory,
    Heatmap,
}

impl Panel {
    pub fn new(
        [title, description]: [&'static str; 2],
        kind: PanelKind,
        unit: &'static str,
        queries: Vec<Query>,
    ) -> Self {
        Self { title, description, kind, unit, thresholds: None, queries }
    }

    /// Sets the warning and critical thresholds.
    pub(crate) fn thresholds(self, yellow: f64, red: f64) -> Self {
        Self { thresholds: Some([yellow, red]), ..self }
    }

    fn json(&self, id: usize, position: Value) -> Value {
        let (kind, format) = match self.kind {
            PanelKind::TimeSeries => ("timeseries", "time_series"),
            PanelKind::Stat => ("stat", "time_series"),
            PanelKind::StatusHistory => ("status-history", "time_series"),
            PanelKind::Heatmap => ("heatmap", "heatmap"),
        };
        let targets = self.queries.iter().zip('A'..).map(|(query, letter)| {
            json!({
                "refId": letter.to_string(),
                "datasource": SOURCE.clone(),
                "expr": query.filtered_expr(),
                "exemplar": self.kind == PanelKind::TimeSeries && query.expr.contains(EXEMPLAR_METRIC),
                "legendFormat": query.legend,
                "format": format,
            })
        });
        let step = |color: &str, value: Option<f64>| json!({"color": color, "value": value});
        let mut steps = vec![step("green", None)];
        if let Some([yellow, red]) = self.thresholds {
            steps.extend([step("yellow", Some(yellow)), step("red", Some(red))]);
        }
        json!({
            "id": id,
            "type": kind,
            "title": self.title,
            "description": self.description,
            // A status history refuses to draw more points than half its width in pixels.
            "maxDataPoints": (self.kind == PanelKind::StatusHistory).then_some(100),
            "datasource": SOURCE.clone(),
            "gridPos": position,
            "targets": targets.collect::<Vec<_>>(),
            "fieldConfig": {
                "defaults": {
                    "unit": self.unit,
                    "color": {"mode": if self.thresholds.is_some() { "thresholds" } else { "palette-classic" }},
                    "thresholds": {"mode": "absolute", "steps": steps},
                },
                "overrides": [],
            },
            "options": match self.kind {
                PanelKind::Heatmap => json!({"calculate": false, "yAxis": {"unit": "s"}}),
                _ => json!({}),
            },
        })
    }
}

/// The data source selected by the dashboard's `datasource` variable.
static SOURCE: std::sync::LazyLock<Value> =
    std::sync::LazyLock::new(|| json!({"type": "prometheus", "uid": "${datasource}"}));

impl Query {
    pub fn new(expr: impl Into<String>, legend: &'static str) -> Self {
        Self { expr: expr.into(), legend, empty: None }
    }

    /// Restricts a query with one series per node to the selected nodes. Edge agents have their own instances.
    fn filtered_expr(&self) -> String {
        let is_per_node = self.legend.contains("{{instance}}") && !self.expr.contains("tidings_edge_");
        if is_per_node { format!("({}) {NODE_FILTER}", self.expr) } else { self.expr.clone() }
    }

    /// Allows an empty result on a healthy cluster, for the given reason.
    pub(crate) fn empty_because(self, why: &'static str) -> Self {
        Self { empty: Some(why), ..self }
    }
}

impl Dashboard {
    pub fn file_name(&self) -> String {
        format!("tidings-{}.json", self.id)
    }

    /// Renders the dashboard as Grafana JSON.
    pub fn json(&self) -> String {
        let mut panels = Vec::new();
        // Grafana's grid is 24 wide; a row ends where the next panel does not fit.
        let (mut x, mut y, mut row) = (0, 0, 0);
        for (at, panel) in self.panels.iter().enumerate() {
            let (width, height) = match panel.kind {
                PanelKind::Stat => (4, 4),
                PanelKind::TimeSeries => (12, 8),
                PanelKind::StatusHistory | PanelKind::Heatmap => (24, 8),
            };
            if x + width > 24 {
                (x, y, row) = (0, y + row, 0);
            }
            panels.push(panel.json(at + 1, json!({"x": x, "y": y, "w": width, "h": height})));
            (x, row) = (x + width, row.max(height));
        }
        let source = json!({"name": "datasource", "type": "datasource", "query": "prometheus", "label": "Prometheus"});
        let mut variables = vec![source];
        if self.panels.iter().flat_map(|panel| &panel.queries).any(|query| query.filtered_expr() != query.expr) {
            variables.push(label_variable("region", "tidings_node_info"));
            variables.push(label_variable("node", r#"tidings_node_info{region=~"$region"}"#));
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
            "links": [
                {"type": "dashboards", "title": "Tidings", "tags": ["tidings"], "asDropdown": true, "keepTime": true},
            ],
            "templating": {"list": variables},
            "annotations": {"list": []},
            "panels": panels,
        });
        format!("{dashboard:#}\n")
    }
}

/// A variable that offers the values of `label` in `series`, all of which are selected by default.
fn label_variable(label: &str, series: &str) -> Value {
    json!({
        "name": label,
        "type": "query",
        "datasource": SOURCE.clone(),
        "query": format!("label_values({series}, {label})"),
        "refresh": 2,
        "multi": true,
        "includeAll": true,
        "allValue": ".*",
        "current": {"text": "All", "value": "$__all"},
    })
}
