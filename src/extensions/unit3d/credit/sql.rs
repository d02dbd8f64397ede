//! Statements that take their rows as one JSON document.
//!
//! The server parses that several times faster than a literal for each value. `JSON_TABLE` needs MySQL 8.0.4 or
//! MariaDB 10.6.

use std::collections::BTreeMap;
use std::fmt::{self, Display, Write};

use crate::database::list;
use crate::time;

/// The value of a column. All values of one column have the same variant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Value {
    Unsigned(u64),
    /// At most 27 digits.
    Signed(i128),
    Bytes(Vec<u8>),
    /// Seconds since the Unix epoch, or `NULL`.
    Time(Option<u32>),
    /// A number to which the server adds the instant in the row's `updated_at`.
    Fingerprint(u32),
}

/// The columns of a row, and their values.
pub(super) type Values = Vec<(&'static str, Value)>;

/// Builds [`Values`] from pairs such as `"port": 6881_u16`.
macro_rules! values {
    ($($column:literal: $value:expr),* $(,)?) => {
        vec![$(($column, $crate::credit::sql::Value::from($value))),*]
    };
}

pub(super) use values;

impl Value {
    pub(super) fn bytes(bytes: impl AsRef<[u8]>) -> Self {
        Self::Bytes(bytes.as_ref().to_vec())
    }

    pub(super) const fn time(unix_seconds: u32) -> Self {
        Self::Time(Some(unix_seconds))
    }

    /// Returns the expression that reads such a value from [`Rows::table`].
    fn expression(&self, column: &str) -> String {
        match self {
            Self::Unsigned(_) | Self::Signed(_) => format!("new.{column}"),
            Self::Bytes(_) => format!("UNHEX(new.{column})"),
            Self::Time(_) => time::from_seconds(&format!("NULLIF(new.{column}, 0)")),
            Self::Fingerprint(_) => format!("new.{column} + UNIX_TIMESTAMP({})", time::from_seconds("new.updated_at")),
        }
    }
}

/// Formats the value as JSON, which needs no escapes in an SQL string.
impl Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unsigned(number) => number.fmt(f),
            // MySQL rounds a JSON number that has more than 64 bits.
            Self::Signed(number) => write!(f, "\"{number}\""),
            Self::Bytes(bytes) => write!(f, "\"{}\"", hex::encode(bytes)),
            Self::Time(Some(number)) | Self::Fingerprint(number) => number.fmt(f),
            // Before 8.0.21, MySQL takes a JSON null for an error.
            Self::Time(None) => f.write_str("0"),
        }
    }
}

macro_rules! unsigned_from {
    ($($source:ty),*) => {$(
        impl From<$source> for Value {
            fn from(number: $source) -> Self {
                Self::Unsigned(number.into())
            }
        }
    )*};
}

unsigned_from!(bool, u16, u32, u64);

/// Rows with the same columns.
pub(super) struct Rows {
    /// The first row, which determines the names and types of the columns.
    columns: Values,
    /// An array for each row, separated by commas.
    json: String,
    /// Length of the longest [`Value::Bytes`]. A type without a length would put the rows on the server's disk.
    max_bytes: usize,
}

impl Rows {
    /// Returns `None` if there are no rows.
    pub(super) fn collect(rows: impl IntoIterator<Item = Values>) -> Option<Self> {
        let mut all = None;
        for row in rows {
            all.get_or_insert_with(|| Self::like(&row)).push(&row);
        }
        all
    }

    /// Returns no rows, with the columns of `row`.
    fn like(row: &Values) -> Self {
        Self { columns: row.clone(), json: String::new(), max_bytes: 1 }
    }

    fn push(&mut self, row: &Values) {
        let mut separator = if self.json.is_empty() { "[" } else { ",[" };
        for (_, value) in row {
            // Writing to a string cannot fail.
            let _ = write!(self.json, "{separator}{value}");
            separator = ",";
            if let Value::Bytes(bytes) = value {
                self.max_bytes = self.max_bytes.max(bytes.len());
            }
        }
        self.json.push(']');
    }

    /// Returns a table expression with the alias `new`.
    pub(super) fn table(&self) -> String {
        let mut columns = Vec::new();
        for (position, (column, value)) in self.columns.iter().enumerate() {
            let kind = match value {
                Value::Unsigned(_) | Value::Time(_) | Value::Fingerprint(_) => "BIGINT UNSIGNED",
                Value::Signed(_) => "DECIMAL(27)",
                Value::Bytes(_) => &format!("VARCHAR({}) CHARACTER SET ascii", 2 * self.max_bytes),
            };
            columns.push(format!("{column} {kind} PATH '$[{position}]' ERROR ON ERROR"));
        }
        format!("JSON_TABLE('[{}]', '$[*]' COLUMNS ({})) AS new", self.json, list(columns))
    }

    fn expressions(&self) -> impl Iterator<Item = (&'static str, String)> {
        self.columns.iter().map(|(column, value)| (*column, value.expression(column)))
    }
}

/// A table, and how to change its rows.
pub(super) struct Table {
    pub name: &'static str,
    /// The columns that identify a row.
    pub key: &'static [&'static str],
    /// Returns the expression for a column of an existing row, or `None` to keep its value.
    pub merge: fn(&Column) -> Option<String>,
}

/// A column of an existing row.
pub(super) struct Column {
    pub name: &'static str,
    /// An expression for the stored value.
    pub old: String,
    /// An expression for the given value.
    pub new: String,
}

/// The rows to write to a table.
pub(super) struct Writes<'a> {
    table: &'a Table,
    upserts: Option<Rows>,
    /// By their columns.
    updates: BTreeMap<Vec<&'static str>, Rows>,
}

impl Writes<'_> {
    /// Inserts a row, or merges it with one that exists. All such rows must have the same columns.
    pub(super) fn upsert(&mut self, row: Values) {
        self.upserts.get_or_insert_with(|| Rows::like(&row)).push(&row);
    }

    /// Merges a row with one that exists, which is cheaper. Each column has a cost, so omit those that stay the same.
    pub(super) fn update(&mut self, row: Values) {
        if row.len() > self.table.key.len() {
            let columns = row.iter().map(|(column, _)| *column).collect();
            self.updates.entry(columns).or_insert_with(|| Rows::like(&row)).push(&row);
        }
    }

    pub(super) fn statements(self) -> Vec<String> {
        let Self { table, upserts, updates } = self;
        let updates = updates.into_values().map(|rows| table.update(&rows, &table.assignments(&rows)));
        updates.chain(upserts.map(|rows| table.upsert(&rows))).collect()
    }
}

impl Table {
    pub(super) const fn writes(&self) -> Writes<'_> {
        Writes { table: self, upserts: None, updates: BTreeMap::new() }
    }

    fn upsert(&self, rows: &Rows) -> String {
        format!(
            "INSERT INTO {} ({}) SELECT {} FROM {} ON DUPLICATE KEY UPDATE {}",
            self.name,
            list(rows.expressions().map(|(column, _)| column)),
            list(rows.expressions().map(|(_, expression)| expression)),
            rows.table(),
            self.assignments(rows)
        )
    }

    /// Returns a statement that updates the rows with the keys of `rows`, which `assignments` can read as `new`.
    pub(super) fn update(&self, rows: &Rows, assignments: &str) -> String {
        let name = self.name;
        let key = rows.expressions().filter(|(column, _)| self.key.contains(column));
        let condition: Vec<_> = key.map(|(column, value)| format!("{name}.{column} = {value}")).collect();
        format!("UPDATE {} STRAIGHT_JOIN {name} ON {} SET {assignments}", rows.table(), condition.join(" AND "))
    }

    /// Returns the assignments that merge `rows` with the existing ones.
    pub(super) fn assignments(&self, rows: &Rows) -> String {
        let mut assignments = Vec::new();
        for (name, new) in rows.expressions().filter(|(column, _)| !self.key.contains(column)) {
            let column = Column { name, old: format!("{}.{name}", self.name), new };
            if let Some(value) = (self.merge)(&column) {
                assignments.push(format!("{} = {value}", column.old));
            }
        }
        list(assignments)
    }
}
