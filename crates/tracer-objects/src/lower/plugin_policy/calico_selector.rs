//! Parses the selectors of Calico, such as `app == 'db' && !has(canary)`. `&&` binds more tightly than `||`.

use crate::fields::digest;
use tracer_istio::mesh::facts::{LabelExpression, LabelOperator, LabelOwner, PeerCondition, TextPlace};
use tracer_istio::mesh::network_policy::NAMESPACE_NAME_LABEL;
use tracer_istio::net::Name;
use tracer_text::{label_key, label_value};

/// The limit for nested parentheses and negations, which protects the stack.
const MAX_DEPTH: usize = 32;
const PLACES: [(&str, TextPlace); 3] =
    [("contains", TextPlace::Anywhere), ("starts with", TextPlace::Start), ("ends with", TextPlace::End)];

struct SelectorParser<'t> {
    rest: &'t str,
    /// A hash of the whole selector.
    digest: u32,
    /// The object whose labels the selector is about.
    owner: LabelOwner,
}

/// Returns conditions that must all be met, or `None` for a text that is no selector.
pub(super) fn parse_selector(text: &str, owner: LabelOwner) -> Option<Vec<PeerCondition>> {
    let mut parser = SelectorParser { rest: text.trim_matches(is_space), digest: digest(text), owner };
    if parser.rest.is_empty() {
        return Some(Vec::new());
    }
    parser.parse_alternatives(0).filter(|_| parser.rest.is_empty())
}

/// The decoder has replaced tabs and the ends of lines.
fn is_space(c: char) -> bool {
    c == ' ' || c == char::REPLACEMENT_CHARACTER
}

impl SelectorParser<'_> {
    /// Skips these words if the text goes on with them.
    fn skip(&mut self, words: &str) -> bool {
        let rest = words
            .split(' ')
            .try_fold(self.rest, |rest, word| Some(rest.strip_prefix(word)?.trim_start_matches(is_space)));
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }

    fn expect(&mut self, words: &str) -> Option<()> {
        self.skip(words).then_some(())
    }

    fn parse_alternatives(&mut self, depth: usize) -> Option<Vec<PeerCondition>> {
        let (mut any, mut all) = (Vec::new(), Vec::new());
        loop {
            match self.parse_operand(depth)? {
                PeerCondition::All(parts) => all.extend(parts),
                single => all.push(single),
            }
            if self.skip("||") {
                any.push(PeerCondition::All(std::mem::take(&mut all)));
            } else if !self.skip("&&") {
                break;
            }
        }
        if any.is_empty() {
            return Some(all);
        }
        any.push(PeerCondition::All(all));
        Some(vec![PeerCondition::Any(any)])
    }

    fn parse_operand(&mut self, depth: usize) -> Option<PeerCondition> {
        let closed = match () {
            () if depth > MAX_DEPTH => return None,
            () if self.skip("!") => return self.parse_operand(depth + 1).map(PeerCondition::negate),
            () if self.skip("(") => PeerCondition::All(self.parse_alternatives(depth + 1)?),
            () if self.skip("all(") => PeerCondition::ALWAYS,
            () if self.skip("global(") => PeerCondition::NEVER,
            () if self.skip("has(") => {
                let key = self.parse_key()?;
                self.test_label(&key, LabelOperator::Exists, Vec::new())
            }
            () => return self.parse_comparison(),
        };
        self.skip(")").then_some(closed)
    }

    fn parse_comparison(&mut self) -> Option<PeerCondition> {
        let key = self.parse_key()?;
        if let Some((_, place)) = PLACES.iter().find(|(words, _)| self.skip(words)) {
            let part = self.parse_value()?;
            return Some(self.find_owner(&key).map_or_else(
                || self.doubt_label(&key),
                |(owner, key)| PeerCondition::LabelPart(owner, key, *place, part),
            ));
        }
        let (operator, values) = match () {
            () if self.skip("==") => (LabelOperator::In, vec![self.parse_value()?]),
            () if self.skip("!=") => (LabelOperator::NotIn, vec![self.parse_value()?]),
            () if self.skip("not") => (LabelOperator::NotIn, self.parse_set()?),
            () => (LabelOperator::In, self.parse_set()?),
        };
        Some(self.test_label(&key, operator, values))
    }

    fn parse_set(&mut self) -> Option<Vec<Name>> {
        self.expect("in {")?;
        let mut values = Vec::new();
        while let Some(value) = self.parse_value() {
            values.push(value);
            if !self.skip(",") {
                break;
            }
        }
        self.skip("}").then_some(values)
    }

    fn parse_key(&mut self) -> Option<Name> {
        let rest = self.rest.trim_start_matches(|c: char| c.is_ascii_alphanumeric() || "-_./".contains(c));
        let key = &self.rest[..self.rest.len() - rest.len()];
        self.rest = rest.trim_start_matches(is_space);
        (!key.is_empty()).then(|| label_key(key))
    }

    fn parse_value(&mut self) -> Option<Name> {
        let (value, rest) =
            ['\'', '"'].into_iter().find_map(|quote| self.rest.strip_prefix(quote)?.split_once(quote))?;
        self.rest = rest.trim_start_matches(is_space);
        Some(label_value(value))
    }

    fn test_label(&self, key: &Name, operator: LabelOperator, values: Vec<Name>) -> PeerCondition {
        match self.find_owner(key) {
            Some((owner, key)) => PeerCondition::Label(owner, LabelExpression { key, operator, values }),
            None if *key != "projectcalico.org/orchestrator" => self.doubt_label(key),
            // Every pod has the value `k8s`.
            None if values.iter().any(|value| *value == "k8s") == (operator == LabelOperator::In) => {
                PeerCondition::ALWAYS
            }
            None => PeerCondition::NEVER,
        }
    }

    /// Resolves the labels that Calico adds to a pod. Returns `None` for a label that the facts lack.
    fn find_owner(&self, key: &Name) -> Option<(LabelOwner, Name)> {
        let (owner, name) = match (self.owner, key.split_once('.')) {
            (LabelOwner::Pod, Some(("pcns", name))) => (LabelOwner::Namespace, name),
            (LabelOwner::Pod, Some(("pcsa", name))) => (LabelOwner::Account, name),
            (owner, _) => (owner, key.as_str()),
        };
        match (owner, name.strip_prefix("projectcalico.org/")) {
            (LabelOwner::Pod, Some("namespace")) | (LabelOwner::Namespace, Some("name")) => {
                Some((LabelOwner::Namespace, NAMESPACE_NAME_LABEL.into()))
            }
            (LabelOwner::Pod, Some("serviceaccount")) | (LabelOwner::Account, Some("name")) => {
                Some((LabelOwner::Account, "service account".into()))
            }
            (LabelOwner::Pod, Some("orchestrator")) | (LabelOwner::Account, _) => None,
            _ => Some((owner, if *key == name { key.clone() } else { name.into() })),
        }
    }

    fn doubt_label(&self, key: &str) -> PeerCondition {
        PeerCondition::Unknown(format!("the label {key} of ServiceAccounts").into(), self.digest)
    }
}
