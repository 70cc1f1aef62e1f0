//! Turns a row of a table into a JSON object, for `--whole-records`.
//!
//! Every cell becomes a string, because a number would lose the zeros of `007` and of `1.50`.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde_json::Value;

use super::NOT_UTF8;
use super::record::excerpt;

/// The names of the fields, in the order of the columns.
pub(super) struct FieldNames(Vec<FieldName>);

struct FieldName {
    text: String,
    /// Without a name in the header, the field has the number of its column.
    is_in_header: bool,
}

impl FieldNames {
    /// Fails if one column would hide another.
    pub(super) fn of_header(header: &[Vec<u8>]) -> Result<FieldNames, String> {
        let mut names = Vec::new();
        let mut seen = BTreeSet::new();
        for (index, cell) in header.iter().enumerate() {
            let written = str::from_utf8(cell.trim_ascii()).map_err(|_| NOT_UTF8)?;
            let is_in_header = !written.is_empty();
            let text = if is_in_header { written.to_owned() } else { (index + 1).to_string() };
            if !seen.insert(text.clone()) {
                return Err(format!("two columns are named {}", excerpt(text.as_bytes())));
            }
            names.push(FieldName { text, is_in_header });
        }
        Ok(FieldNames(names))
    }

    /// Spreadsheets save unused columns too, so an empty cell without a name is left out.
    pub(super) fn object_of(&self, cells: &[Bytes]) -> Result<Bytes, String> {
        let mut fields = Vec::new();
        for (name, cell) in self.0.iter().zip(cells) {
            let text = str::from_utf8(cell).map_err(|_| "JSON cannot hold the bytes of a cell")?;
            if name.is_in_header || !text.is_empty() {
                fields.push(format!("{}:{}", Value::from(name.text.as_str()), Value::from(text)));
            }
        }
        Ok(format!("{{{}}}", fields.join(",")).into())
    }
}
