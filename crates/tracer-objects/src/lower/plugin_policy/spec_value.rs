//! Reads the tree of a policy's spec, and lists each value that is unknown or has the wrong type.

use crate::fields::digest;
use crate::lower::values::{ValueParser, to_name};
use ipnet::IpNet;
use serde_json::Value;
use std::cell::{Cell, RefCell};
use std::fmt;
use std::net::IpAddr;
use tracer_istio::mesh::facts::{LabelExpression, LabelOperator, PortSelection};
use tracer_text::{label_key, label_value};

const OPERATORS: [(&str, LabelOperator); 4] = [
    ("In", LabelOperator::In),
    ("NotIn", LabelOperator::NotIn),
    ("Exists", LabelOperator::Exists),
    ("DoesNotExist", LabelOperator::DoesNotExist),
];

/// The unreadable values of one policy.
pub(super) struct SpecFaults {
    parser: RefCell<ValueParser>,
    count: Cell<usize>,
}

/// A value with its path. A missing value is null.
#[derive(Clone, Copy)]
pub(super) struct SpecValue<'v> {
    value: &'v Value,
    parent: Option<&'v Self>,
    /// The name of a field, or else the position of an item.
    step: Result<&'v str, usize>,
    faults: &'v SpecFaults,
}

impl SpecFaults {
    pub(super) fn new(parser: ValueParser) -> Self {
        Self { parser: parser.into(), count: Cell::new(0) }
    }

    pub(super) fn count(&self) -> usize {
        self.count.get()
    }

    pub(super) fn into_parser(self) -> ValueParser {
        self.parser.into_inner()
    }
}

impl<'v> SpecValue<'v> {
    pub(super) fn new(name: &'v str, value: &'v Value, faults: &'v SpecFaults) -> Self {
        Self { value, parent: None, step: Ok(name), faults }
    }

    #[cold]
    pub(super) fn report(&self, why: &str) {
        self.faults.count.update(|count| count + 1);
        self.faults.parser.borrow_mut().add_unread(self, "", why);
    }

    /// Reports the value unless it was parsed.
    pub(super) fn require<T>(&self, parsed: Option<T>, why: &str) -> Option<T> {
        if parsed.is_none() {
            self.report(why);
        }
        parsed
    }

    /// Returns the fields with these names, and reports all others.
    pub(super) fn fields<const N: usize>(&'v self, names: [&'v str; N]) -> [Self; N] {
        let mut fields = [*self; N];
        self.find_fields(&names, &mut fields);
        fields
    }

    #[inline(never)]
    fn find_fields(&'v self, names: &[&'v str], fields: &mut [Self]) {
        for (name, field) in names.iter().zip(&mut *fields) {
            *field = self.child(Ok(name), &Value::Null);
        }
        for (name, field) in self.entries() {
            match names.iter().position(|known| *known == name) {
                Some(position) => fields[position] = field,
                None => field.report("is a field that this version does not know"),
            }
        }
    }

    fn child(&'v self, step: Result<&'v str, usize>, value: &'v Value) -> Self {
        Self { value, parent: Some(self), step, faults: self.faults }
    }

    fn entries(&'v self) -> impl Iterator<Item = (&'v str, Self)> {
        let entries = self.convert(Value::as_object, "is not a map").into_iter().flatten();
        entries.map(|(name, value)| (&**name, self.child(Ok(name), value)))
    }

    pub(super) fn items(&'v self) -> impl Iterator<Item = Self> {
        let items = self.convert(Value::as_array, "is not a list").map_or(&[][..], Vec::as_slice);
        items.iter().enumerate().map(|(position, item)| self.child(Err(position), item))
    }

    fn convert<T>(&self, convert: fn(&'v Value) -> Option<T>, why: &str) -> Option<T> {
        self.is_set().then(|| self.require(convert(self.value), why))?
    }

    pub(super) fn is_set(&self) -> bool {
        !self.value.is_null()
    }

    pub(super) fn is_false(&self) -> bool {
        *self.value == false
    }

    pub(super) fn is_empty_map(&self) -> bool {
        self.value.as_object().is_some_and(serde_json::Map::is_empty)
    }

    pub(super) fn has_items(&self) -> bool {
        self.items().next().is_some()
    }

    /// Returns the position of an item in its list.
    pub(super) fn position(&self) -> Option<u16> {
        self.step.err()?.try_into().ok()
    }

    /// Returns an empty text for a missing value.
    #[inline(never)]
    pub(super) fn text(&self) -> &'v str {
        self.convert(Value::as_str, "is not a text").unwrap_or_default()
    }

    pub(super) fn switch(&self) -> Option<bool> {
        self.convert(Value::as_bool, "is neither true nor false")
    }

    pub(super) fn number(&self) -> Option<f64> {
        self.convert(Value::as_f64, "is not a number")
    }

    /// Returns a number up to 65535, which may be written as a text. Reports nothing.
    pub(super) fn small_number(&self) -> Option<u16> {
        self.value.as_u64().map_or_else(|| self.value.as_str()?.parse().ok(), |number| number.try_into().ok())
    }

    pub(super) fn choose<T: Copy>(&self, known: &[(&str, T)]) -> Option<T> {
        let text = self.text();
        self.require(known.iter().find(|(name, _)| *name == text).map(|(_, value)| *value), "has an unknown value")
    }

    pub(super) fn range(&self) -> Option<IpNet> {
        let text = self.text();
        let range = text.parse().ok().or_else(|| text.parse::<IpAddr>().ok().map(IpNet::from));
        self.require(range, "is not an IP address or a range such as 10.0.0.0/8")
    }

    /// Returns the ports from this one to `last`.
    pub(super) fn ports_to(&self, last: &Self) -> Option<PortSelection> {
        let range = self.small_number().zip(last.small_number()).filter(|(first, last)| first <= last);
        self.require(
            range.map(|(first, last)| PortSelection::Range(first, last)),
            "is not a port, or the start of a range",
        )
    }

    pub(super) fn named_port(&self) -> Option<PortSelection> {
        let name = self.value.as_str().filter(|name| name.contains(|c: char| c.is_ascii_alphabetic()));
        let name = self.require(name, "is neither a port nor its name")?;
        Some(PortSelection::Named(to_name(&name.to_ascii_lowercase())))
    }

    /// Returns the conditions of a label selector, or none if one is unreadable.
    pub(super) fn selector(&self) -> Vec<LabelExpression> {
        let [labels, expressions] = self.fields(["matchLabels", "matchExpressions"]);
        let (mut all, faults) = (Vec::new(), self.faults.count());
        for (key, value) in labels.entries() {
            all.push(LabelExpression {
                key: label_key(key),
                operator: LabelOperator::In,
                values: vec![label_value(value.text())],
            });
        }
        for expression in expressions.items() {
            let [key, operator, values] = expression.fields(["key", "operator", "values"]);
            let (key, values) =
                (label_key(key.text()), values.items().map(|value| label_value(value.text())).collect());
            all.extend(operator.choose(&OPERATORS).map(|operator| LabelExpression { key, operator, values }));
        }
        if self.faults.count() == faults { all } else { Vec::new() }
    }

    pub(super) fn digest(&self) -> u32 {
        hash_tree(self.value)
    }
}

/// Returns a hash that depends on the order of items, and not on that of fields.
fn hash_tree(value: &Value) -> u32 {
    let mix = |hash: u32, value| (hash.rotate_left(7) ^ hash_tree(value)).wrapping_mul(0x9e37_79b1);
    match value {
        Value::Object(fields) => fields.iter().map(|(name, field)| mix(digest(name), field)).fold(1, u32::wrapping_add),
        Value::Array(items) => items.iter().fold(2, mix),
        Value::String(text) => digest(text),
        other => other.as_u64().map_or_else(|| digest(&other.to_string()), |number| number as u32),
    }
}

impl fmt::Display for SpecValue<'_> {
    /// Writes the path.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.parent, self.step) {
            (Some(parent), Ok(name)) => write!(f, "{parent}.{name}"),
            (Some(parent), Err(position)) => write!(f, "{parent}[{position}]"),
            (None, name) => f.write_str(name.unwrap_or_default()),
        }
    }
}
