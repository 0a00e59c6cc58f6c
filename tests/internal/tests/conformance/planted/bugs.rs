//! Derives bugs from the serde form of values, and applies them.
//!
//! A path lists field and variant names, with `*` for the elements of a list or of a map by node id.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde_json::{Value, json};

/// The variants that no node sends.
const UNSENT: [&str; 7] =
    ["SetZones", "SetCommitZones", "BeingReplaced", "Dropped", "Unknown", "StillCatchingUp", "Fatal"];

/// The ends of the paths that a correct part may drop: placeholders, a hint, the size of a stored snapshot,
/// and the version of the serde form.
const OPTIONAL: [&str; 5] =
    ["message.version", "commands.*.log_id", "commands.*.time", "NotLeader.leader", "_meta.size_bytes"];

/// The ends of the paths whose numbers use the top bit: node ids, random ids and markers.
const UNSIGNED: [&str; 21] = [
    "*",
    ".id",
    "node_id",
    "voted_for",
    "target",
    "leader",
    "sender",
    "from",
    ".to",
    "random",
    "process",
    "campaign",
    "transfer",
    "request_id",
    "trial",
    "incarnation",
    "digest",
    "checksum",
    "group",
    "ReadResponse.read",
    "ChangeResponse.number",
];

/// One way to damage one field at one site.
#[derive(Clone)]
pub(super) struct Bug {
    pub(super) site: &'static str,
    path: Vec<String>,
    damage: Damage,
}

#[derive(Clone, Debug)]
enum Damage {
    /// The field is dropped, and reads as this value.
    Constant(Value),
    /// A number keeps only its low bits.
    Narrowed(u32),
    /// A number passes through an `f64`.
    Rounded,
    /// The keys of a map keep 32 bits.
    KeysNarrowed,
    /// A collection keeps only its first element.
    Shortened,
    /// `Some` of a zero becomes `None`.
    ZeroIsAbsent,
    /// The first non-default value stays.
    NotUpdated,
    /// An empty value does not replace an earlier one.
    NotCleared,
    /// The variant cannot be decoded.
    Lost(String),
    /// The variant becomes that of this value, with its own fields if they fit.
    Confused(String, Value),
}

type Decode<'a> = &'a dyn Fn(&Value) -> serde_json::Result<()>;

/// The values that a correct part has carried.
#[derive(Default)]
pub(super) struct Survey {
    values: BTreeMap<(&'static str, Vec<String>), Vec<Value>>,
    /// For each enum, identified by all its variants, those that were seen.
    enums: BTreeMap<Vec<String>, BTreeSet<String>>,
}

impl Survey {
    pub(super) fn record(&mut self, site: &'static str, root: &Value, decode: Decode<'_>) {
        let mut pending = vec![(Vec::new(), root)];
        while let Some((path, value)) = pending.pop() {
            let name = full_name(site, &path);
            if OPTIONAL.iter().any(|end| name.ends_with(end)) {
                continue;
            }
            let known = self.values.entry((site, path.clone())).or_default();
            let is_new = known.iter().all(|other| variant(other) != variant(value));
            known.push(value.clone());
            if is_command(&name) {
                continue;
            }
            if let Some(seen) = variant(value).filter(|_| is_new) {
                self.enums.entry(all_variants(root, &path, decode)).or_default().insert(seen.into());
            }
            let child =
                |key: &str| [&path[..], &[if is_number(key) { "*" } else { key }.to_owned()]].concat();
            match value {
                Value::Array(items) => pending.extend(items.iter().map(|item| (child("*"), item))),
                Value::Object(fields) => pending.extend(fields.iter().map(|(key, item)| (child(key), item))),
                _ => {}
            }
        }
    }

    /// All bugs. Panics if a variant has no sample, which would leave its fields without bugs.
    pub(super) fn bugs(&self) -> Vec<Bug> {
        for (all, seen) in &self.enums {
            let missing: Vec<_> =
                all.iter().filter(|name| !seen.contains(*name) && !UNSENT.contains(&name.as_str())).collect();
            assert!(missing.is_empty(), "the suite has no sample of {missing:?}");
        }
        let bugs = self.values.iter().flat_map(|((site, path), values)| {
            let damages = damages(&full_name(site, path), values);
            damages.into_iter().map(|damage| Bug { site, path: path.clone(), damage })
        });
        bugs.collect()
    }
}

/// The variants of the enum at `path`, as serde lists them when it rejects an unknown one.
fn all_variants(root: &Value, path: &[String], decode: Decode<'_>) -> Vec<String> {
    let mut root = root.clone();
    visit(&mut root, path, &mut |value| *value = json!("?"));
    let error = decode(&root).unwrap_err().to_string();
    let names = error.strip_prefix("unknown variant `?`").unwrap_or_else(|| panic!("{path:?}: {error}"));
    names.split('`').skip(1).step_by(2).map(String::from).collect()
}

/// The bugs of one field. They follow from its type and name, and not from the magnitude of its samples.
fn damages(name: &str, values: &[Value]) -> Vec<Damage> {
    use Damage::*;
    if is_command(name) {
        return vec![NotUpdated];
    }
    let is = |ends: &[&str]| ends.iter().any(|end| name.ends_with(end));
    let mut all = Vec::new();
    if values.contains(&Value::Null) {
        all.extend([Constant(Value::Null), NotCleared]);
        // No node sends a route to itself, a quorum of zero zones or an empty reason, no entry has the index
        // 0, and no fault is zero.
        all.extend((!is(&["route", "zones", "reason", "fault", "contradicted_at"])).then_some(ZeroIsAbsent));
    }
    let variants: BTreeMap<_, _> =
        values.iter().rev().filter_map(|value| Some((variant(value)?, value))).collect();
    for (one, next) in variants.keys().zip(variants.values().cycle().skip(1)) {
        all.extend([Lost(one.to_string()), Confused(one.to_string(), (*next).clone())]);
    }
    match values.iter().find(|value| !value.is_null()) {
        _ if !variants.is_empty() => return all,
        _ if is(&["cluster", "superseded_by", "successor", "ancestors.*", "ours", "store", "stores.*"]) => {
            all.extend([Constant(json!(0)), Narrowed(64), Narrowed(127)])
        }
        Some(Value::Number(_)) if is(&["zones.commit"]) => all.push(Constant(json!(1))),
        // These have at most 32 bits.
        Some(Value::Number(_))
            if is(&["schema", "apply_delay_ms", "Buckets.first", "digests.*", "layouts.*"]) =>
        {
            all.extend([Constant(json!(0)), Narrowed(16)])
        }
        Some(Value::Number(number)) if number.is_f64() || is(&["application_data.*"]) => {
            all.push(Constant(json!(0)))
        }
        Some(Value::Number(_)) => {
            all.extend([Constant(json!(0)), Narrowed(32)]);
            all.extend((!is(&["time"])).then_some(Rounded));
            all.extend(is(&UNSIGNED).then_some(Narrowed(63)));
        }
        Some(Value::Bool(_)) => all.extend([false, true].map(|flag| Constant(json!(flag)))),
        Some(Value::String(_)) => all.push(Constant(json!(""))),
        Some(Value::Array(_)) => all.extend([Constant(json!([])), Shortened]),
        Some(Value::Object(map)) if map.keys().all(|key| is_number(key)) => {
            all.extend([Constant(json!({})), Shortened, KeysNarrowed])
        }
        Some(Value::Object(_) | Value::Null) | None => return all,
    }
    // Only a store has an earlier value to keep.
    if name.starts_with("stored_") && !is(&["*"]) {
        all.push(NotUpdated);
        all.extend(is(&["outgoing", "retiring", "goal", "zones.members"]).then_some(NotCleared));
    }
    all
}

impl Bug {
    /// Returns whether it changed `root`.
    pub(super) fn apply(&self, root: &mut Value, kept: &mut Option<Value>) -> bool {
        let mut has_changed = false;
        visit(root, &self.path, &mut |value| {
            if let Some(damaged) = self.damage.apply(value, kept).filter(|damaged| damaged != value) {
                (*value, has_changed) = (damaged, true);
            }
        });
        has_changed
    }

    /// The only variant of `Body` that it affects.
    pub(super) fn body_variant(&self) -> Option<&str> {
        match (&self.path[..], &self.damage) {
            ([body, variant, ..], _) | ([body], Damage::Lost(variant) | Damage::Confused(variant, _))
                if body == "content" =>
            {
                Some(variant)
            }
            _ => None,
        }
    }

    /// Whether a failure names the variant, or quotes the innermost field.
    pub(super) fn is_named(&self, seen: &str, expected: &str) -> bool {
        if let Damage::Lost(variant) | Damage::Confused(variant, _) = &self.damage {
            return expected.contains(variant);
        }
        let field =
            match self.path.iter().rfind(|name| name.starts_with(char::is_lowercase)).map(String::as_str) {
                _ if self.site == "stored_session_key" => "sessions",
                Some("members" | "commit") if self.path.iter().any(|name| name == "zones") => "zones",
                // The serde form keeps the cluster id with the zones, unless there are ancestors.
                Some("zones") if matches!(self.damage, Damage::NotCleared) && seen.contains("cluster`") => {
                    "cluster"
                }
                // The serde form has its own names for these.
                Some("forfeited_ms") if self.site == "stored_hard_state" => "clock_offset_ms",
                Some("forfeited_ms") => "epoch",
                Some("wall") if self.path.iter().any(|name| name == "HeartbeatResponse") => "log_time",
                Some("wall") if self.path.iter().any(|name| name == "clock") => "estimate",
                Some(field) => field,
                None => self.site,
            };
        seen.split('`').nth(1).is_some_and(|quoted| quoted.contains(field))
    }
}

impl fmt::Display for Bug {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {:?}", full_name(self.site, &self.path), self.damage)
    }
}

impl Damage {
    fn apply(&self, value: &Value, kept: &mut Option<Value>) -> Option<Value> {
        match (self, value) {
            (Self::NotUpdated | Self::NotCleared, _) if is_default(value) => kept.clone(),
            (Self::NotUpdated, _) => Some(kept.get_or_insert_with(|| value.clone()).clone()),
            (Self::NotCleared, _) => Some(kept.insert(value.clone()).clone()),
            (_, Value::Null) => None,
            (Self::Constant(constant), _) => Some(constant.clone()),
            // An id beyond 64 bits is a string of digits.
            (Self::Narrowed(bits), Value::String(digits)) => {
                Some(json!((digits.parse::<u128>().ok()? % (1 << bits)).to_string()))
            }
            (Self::Narrowed(bits), _) => Some(json!(value.as_u64()? % 1_u64.checked_shl(*bits)?)),
            (Self::Rounded, _) => Some(json!(value.as_f64()? as u64)),
            (Self::KeysNarrowed, _) => {
                let narrow = |key: &str| (key.parse::<u64>().unwrap() as u32).to_string();
                Some(value.as_object()?.iter().map(|(key, item)| (narrow(key), item.clone())).collect())
            }
            (Self::Shortened, Value::Array(items)) => Some(items.iter().take(1).cloned().collect()),
            (Self::Shortened, _) => Some(value.as_object()?.clone().into_iter().take(1).collect()),
            (Self::ZeroIsAbsent, _) => is_default(value).then_some(Value::Null),
            (Self::Lost(name) | Self::Confused(name, _), _) if variant(value) != Some(name) => None,
            (Self::Lost(_), _) => Some(json!("?")),
            (Self::Confused(name, other), _) => {
                let (own, new) = (&value[name], variant(other)?);
                let fits = match (own, &other[new]) {
                    (Value::Object(one), Value::Object(other)) => one.keys().eq(other.keys()),
                    (Value::Array(_), Value::Array(_)) | (Value::Number(_), Value::Number(_)) => true,
                    _ => false,
                };
                Some(if fits { json!({ new: own }) } else { other.clone() })
            }
        }
    }
}

/// Gives every membership the field `zones`, and its real cluster id in place of the format marker, so that
/// it stays decodable without its zones.
pub(super) fn normalize(value: &mut Value) {
    match value {
        Value::Object(fields) if fields.contains_key("incoming") => {
            if let Some(cluster) = fields.entry("zones").or_insert(Value::Null).get("cluster").cloned() {
                fields["cluster"] = cluster;
            }
        }
        Value::Object(fields) => fields.values_mut().for_each(normalize),
        Value::Array(items) => items.iter_mut().for_each(normalize),
        _ => {}
    }
}

fn visit(value: &mut Value, path: &[String], edit: &mut dyn FnMut(&mut Value)) {
    let [name, rest @ ..] = path else { return edit(value) };
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| visit(item, rest, edit)),
        Value::Object(fields) if name == "*" => fields.values_mut().for_each(|item| visit(item, rest, edit)),
        _ => value.get_mut(name).into_iter().for_each(|item| visit(item, rest, edit)),
    }
}

fn variant(value: &Value) -> Option<&str> {
    let name = value.as_str().or_else(|| value.as_object()?.keys().next().map(String::as_str))?;
    (name.starts_with(char::is_uppercase) && name.chars().all(char::is_alphanumeric)).then_some(name)
}

fn is_default(value: &Value) -> bool {
    match value {
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.values().all(is_default),
        _ => value.is_null() || *value == 0 || *value == false,
    }
}

/// The fields of a command are the application's.
fn is_command(name: &str) -> bool {
    name.ends_with(".Command") || name.ends_with(".command")
}

fn is_number(key: &str) -> bool {
    key.parse::<u64>().is_ok()
}

fn full_name(site: &str, path: &[String]) -> String {
    path.iter().fold(site.to_owned(), |name, part| name + "." + part)
}
