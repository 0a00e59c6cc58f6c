//! Tests of what one type reads from the MessagePack of another: generated pairs of types, and serde's
//! attributes.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::fmt::{self, Debug};

use fastrand::Rng;
use serde::de::{DeserializeOwned, DeserializeSeed, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Map, Value, json};

use crate::codec::*;
use crate::types::Schema;

/// A type, described at run time.
#[derive(Clone, Debug)]
enum Type {
    Scalar,
    List(Box<Self>),
    /// A list that is read in reverse order, and without duplicates.
    Set(Box<Self>),
    Map(Box<Self>),
    /// A map whose keys ignore case.
    CaselessMap(Box<Self>),
    /// A buffered struct reads all of its content first, as `tag`, `untagged` and `flatten` do.
    Struct {
        fields: Vec<Field>,
        is_buffered: bool,
    },
}

#[derive(Clone, Debug)]
struct Field {
    name: &'static str,
    alias: Option<&'static str>,
    default: Value,
    of: Type,
}

/// Few names and values, so that a field is likely to have a twin that could mask its loss.
const NAMES: [&str; 6] = ["a", "b", "c", "d", "e", "f"];

/// These stand for what a set and a caseless map have dropped.
const ITEM: &str = "item";
const KEY: &str = "key";

fn scalar(rng: &mut Rng) -> Value {
    rng.choice([json!(null), json!(0), json!(1), json!(false), json!(true), json!(""), json!("a")]).unwrap()
}

impl Type {
    fn random(rng: &mut Rng, depth: u8) -> Self {
        match if depth == 0 { 0 } else { rng.u8(..5) } {
            0 | 1 => Self::Scalar,
            2 => Self::List(Self::random_struct(rng, depth - 1).into()),
            3 => Self::Map(Self::random_struct(rng, depth - 1).into()),
            _ => Self::random_struct(rng, depth - 1),
        }
    }

    fn random_struct(rng: &mut Rng, depth: u8) -> Self {
        let names = &NAMES[rng.usize(..2)..][..rng.usize(1..=3)];
        let fields = names.iter().map(|name| Field::new(name, Self::random(rng, depth), rng)).collect();
        Self::Struct { fields, is_buffered: rng.u8(..3) == 0 }
    }

    fn value(&self, rng: &mut Rng) -> Value {
        match self {
            Self::Scalar => scalar(rng),
            Self::List(of) | Self::Set(of) => {
                let values = [of.value(rng), of.value(rng)];
                (0..rng.u8(..4)).map(|_| values[rng.usize(..2)].clone()).collect()
            }
            Self::Map(of) | Self::CaselessMap(of) => {
                ["a", "b", "B"][..rng.usize(..4)].iter().map(|key| (*key, of.value(rng))).collect()
            }
            Self::Struct { fields, .. } => {
                fields.iter().map(|field| (field.name, field.of.value(rng))).collect()
            }
        }
    }

    /// Renames, aliases, adds, removes, nests or reorders some fields, and narrows some collections. A struct
    /// never reuses a name.
    fn change(&mut self, rng: &mut Rng) {
        let fields = match self {
            Self::Scalar => return,
            Self::List(of) if rng.bool() => return *self = Self::Set(of.clone()),
            Self::Map(of) if rng.bool() => return *self = Self::CaselessMap(of.clone()),
            Self::List(of) | Self::Set(of) | Self::Map(of) | Self::CaselessMap(of) => return of.change(rng),
            Self::Struct { fields, .. } => fields,
        };
        fields.iter_mut().for_each(|field| field.of.change(rng));
        let mut unused: Vec<_> =
            NAMES.into_iter().filter(|name| fields.iter().all(|f| f.name != *name)).collect();
        rng.shuffle(&mut unused);
        let at = rng.usize(..fields.len());
        match rng.u8(..14) {
            0 => fields[at].name = unused[0],
            1..=3 => (fields[at].alias, fields[at].name) = (Some(fields[at].name), unused[0]),
            4 => drop(fields.remove(at)),
            5 => {
                let nested = Self::Struct { fields: vec![fields.remove(at)], is_buffered: rng.bool() };
                fields.push(Field::new(unused[0], nested, rng));
            }
            6 => rng.shuffle(fields),
            _ => {}
        }
        if rng.u8(..4) == 0 {
            fields.push(Field::new(unused[1], Self::random(rng, 1), rng));
        }
    }

    /// Collects the values that this type has no field for, and the defaults of the fields that `stored`
    /// lacks.
    fn compare(&self, stored: &Value, dropped: &mut Vec<Value>, added: &mut Vec<Value>) {
        match (self, stored) {
            (Self::Set(_), Value::Array(all)) if (1..all.len()).any(|at| all[..at].contains(&all[at])) => {
                dropped.push(json!(ITEM));
            }
            (Self::CaselessMap(_), Value::Object(all)) if all.contains_key("B") => dropped.push(json!(KEY)),
            (Self::List(of), Value::Array(all)) => all.iter().for_each(|one| of.compare(one, dropped, added)),
            (Self::Map(of), Value::Object(all)) => {
                all.values().for_each(|one| of.compare(one, dropped, added))
            }
            (Self::Struct { fields, .. }, Value::Object(all)) => {
                for (name, value) in all {
                    match fields.iter().find(|field| field.reads(name)) {
                        Some(field) => field.of.compare(value, dropped, added),
                        None => dropped.push(value.clone()),
                    }
                }
                let missing = fields.iter().filter(|field| !all.keys().any(|name| field.reads(name)));
                added.extend(missing.map(|field| field.default.clone()));
            }
            _ => {}
        }
    }
}

impl Field {
    fn new(name: &'static str, of: Type, rng: &mut Rng) -> Self {
        Self { name, alias: None, default: of.value(rng), of }
    }

    fn reads(&self, name: &str) -> bool {
        self.name == name || self.alias == Some(name)
    }
}

impl<'de> DeserializeSeed<'de> for &Type {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, input: D) -> Result<Value, D::Error> {
        match self {
            Type::Scalar => input.deserialize_option(self),
            Type::List(_) | Type::Set(_) => input.deserialize_seq(self),
            Type::Map(_) | Type::CaselessMap(_) | Type::Struct { is_buffered: false, .. } => {
                input.deserialize_map(self)
            }
            Type::Struct { .. } => {
                let outer = IS_BUFFERED.replace(true);
                let value = input.deserialize_any(self);
                IS_BUFFERED.set(outer);
                value
            }
        }
    }
}

impl<'de> Visitor<'de> for &Type {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self:?}")
    }

    fn visit_none<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_some<D: Deserializer<'de>>(self, input: D) -> Result<Value, D::Error> {
        Value::deserialize(input)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<Value, A::Error> {
        let (Type::List(of) | Type::Set(of)) = self else { return Err(A::Error::custom("not a list")) };
        let mut all = Vec::new();
        while let Some(element) = elements.next_element_seed(&**of)? {
            match self {
                Type::Set(_) if all.contains(&element) => {}
                Type::Set(_) => all.insert(0, element),
                _ => all.push(element),
            }
        }
        Ok(all.into())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut pairs: A) -> Result<Value, A::Error> {
        let mut all = Map::new();
        match self {
            Type::Map(of) | Type::CaselessMap(of) => {
                while let Some(key) = pairs.next_key::<String>()? {
                    let key = if matches!(self, Type::Map(_)) { key } else { key.to_lowercase() };
                    all.insert(key, pairs.next_value_seed(&**of)?);
                }
            }
            Type::Struct { fields, .. } => {
                all.extend(fields.iter().map(|field| (field.name.into(), field.default.clone())));
                let mut seen = BTreeSet::new();
                while let Some(name) = pairs.next_key::<String>()? {
                    match fields.iter().find(|field| field.reads(&name)) {
                        Some(field) if !seen.insert(field.name) => {
                            return Err(A::Error::duplicate_field(field.name));
                        }
                        Some(field) => all[field.name] = pairs.next_value_seed(&field.of)?,
                        None if IS_BUFFERED.get() => drop(pairs.next_value::<Value>()?),
                        None => drop(pairs.next_value::<IgnoredAny>()?),
                    }
                }
            }
            Type::Scalar | Type::List(_) | Type::Set(_) => return Err(A::Error::custom("not a map")),
        }
        Ok(all.into())
    }
}

// Inside a buffered struct, the deserializer does not learn that a field is ignored.
thread_local!(static IS_BUFFERED: Cell<bool> = const { Cell::new(false) });
thread_local!(static READER: RefCell<Type> = const { RefCell::new(Type::Scalar) });

/// A value of the type in `READER`.
#[derive(Clone, Debug, Serialize)]
struct Generated(Value);

impl<'de> Deserialize<'de> for Generated {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        READER.with_borrow(|reader| reader.deserialize(input)).map(Self)
    }
}

/// Decodes `stored` as a command of type `$type`, whose writer had schema version `$writer`. The reader has
/// version 2.
macro_rules! read {
    ($type:ty, $stored:expr, $writer:expr) => {{
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
        struct Reader;
        impl TypeConfig for Reader {
            type Command = $type;
            type Response = $type;
            type NodeId = u64;
            type Node = ();
            const SCHEMA: Schema = Schema::new("reader", 1..=2);
            fn command_bytes(_: &$type) -> u64 {
                0
            }
        }
        read_command_and_response::<Reader, $type>(&$stored, $writer)
    }};
}

fn read_command_and_response<C, T>(stored: &Value, writer: u8) -> Result<T, CodecError>
where
    C: TypeConfig<Command = T, Response = T, NodeId = u64, Node = ()>,
    T: Serialize + DeserializeOwned,
{
    let mut bytes = vec![1, writer];
    MessagePackCodec::encode(stored, &mut bytes).unwrap();
    let response = <MessagePackCodec as EntryCodec<C>>::decode_response(bytes[2..].to_vec().into());
    let command = <MessagePackCodec as EntryCodec<C>>::decode_command(bytes.into());
    assert_eq!(response.is_ok(), command.is_ok(), "a response is checked like a command: {stored}");
    command
}

#[test]
fn a_generated_type_reads_another_unless_it_would_drop_data() {
    let (mut accepted, mut rejected, mut narrowed) = (0, 0, 0);
    for seed in 0..1000 {
        let mut rng = Rng::with_seed(seed);
        let mut reader = Type::random_struct(&mut rng, (seed % 3) as u8);
        let stored = reader.value(&mut rng);
        reader.change(&mut rng);
        let (mut dropped, mut added) = (Vec::new(), Vec::new());
        reader.compare(&stored, &mut dropped, &mut added);
        READER.set(reader.clone());
        let result = read!(Generated, stored, rng.u8(1..=3));
        // A null is data if a default may have taken its place.
        let has_data = |values: &[Value]| values.iter().any(|value| !value.is_null());
        let is_loss = has_data(&dropped) || (!dropped.is_empty() && has_data(&added));
        // An alias looks like a default, so a null may be rejected then too.
        let has_alias = format!("{reader:?}").contains("alias: Some");
        let may_reject = !dropped.is_empty() && has_alias;
        // Below an alias, only keys that are stored twice are found.
        let may_accept = has_alias && dropped.contains(&json!(KEY)) && !dropped.contains(&json!(ITEM));
        assert!(
            result.is_err() == is_loss || if result.is_err() { may_reject } else { may_accept },
            "seed {seed}: {reader:?} reads {stored} as {result:?}"
        );
        accepted += usize::from(result.is_ok_and(|read| read.0 != stored));
        rejected += usize::from(is_loss);
        narrowed += usize::from(is_loss && dropped.iter().all(|value| value == ITEM || value == KEY));
    }
    assert!(100 < accepted && 100 < rejected, "{accepted} changes accepted, {rejected} rejected");
    assert!(10 < narrowed, "{narrowed} changes drop only items");
}

macro_rules! types {
    ($($item:item)*) => { $(#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)] $item)* };
}

types! {
    #[derive(Hash)]
    struct Account {
        #[serde(alias = "balance")]
        cents: u64,
        #[serde(default = "one")]
        version: u64,
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        notes: Vec<String>,
    }
    struct Flat {
        #[serde(flatten)]
        account: Account,
    }
    #[serde(tag = "type")]
    enum Tagged {
        Open(Account),
        Close,
    }
    #[serde(untagged)]
    enum Untagged {
        Open(Account),
        Close {},
    }
    enum Plain {
        #[serde(alias = "Create")]
        Open(Account),
    }
}

fn one() -> u64 {
    1
}

#[test]
fn an_alias_is_read_and_an_unknown_field_is_rejected_under_every_attribute() {
    let known =
        [json!({ "balance": 1 }), json!({ "cents": 0, "notes": [] }), json!({ "cents": 1, "version": 0 })];
    let unknown =
        [json!(1), json!(0), json!(false), json!(""), json!([]), json!({ "a": false }), json!(null)];
    let unknown = unknown.map(|value| json!({ "balance": 1, "x": value }));
    for (account, is_known) in known.map(|v| (v, true)).into_iter().chain(unknown.map(|v| (v, false))) {
        let mut tagged = account.clone();
        tagged["type"] = json!("Open");
        let results = [
            read!(Account, account, 2).map(drop),
            read!(Flat, account, 2).map(drop),
            read!(Tagged, tagged, 2).map(drop),
            read!(Untagged, account, 2).map(drop),
            read!(Plain, json!({ "Create": account }), 2).map(drop),
            read!(HashSet<Account>, json!([{ "cents": 7, "version": 1 }, account]), 2).map(drop),
            read!(HashMap<String, Flat>, json!({ "x": { "cents": 7, "version": 1 }, "y": account }), 2)
                .map(drop),
        ];
        for (case, result) in results.into_iter().enumerate() {
            assert_eq!(result.is_ok(), is_known, "case {case} of {account}: {result:?}");
            assert!(result.err().is_none_or(|error| error.0.contains("`x`")), "case {case} of {account}");
        }
    }
    assert!(read!(Tagged, json!({ "type": "Close", "force": false }), 2).is_err());
    assert!(read!(Tagged, json!({ "type": "Close", "force": null }), 2).is_ok());
}

#[test]
fn one_unknown_field_is_found_among_thousands_of_aliases() {
    let mut all = vec![json!({ "type": "Open", "balance": 5 }); 2500];
    assert_eq!(read!(Vec<Tagged>, json!(all), 1).unwrap().len(), 2500);
    all.push(json!({ "type": "Close", "balance": 5 }));
    assert!(read!(Vec<Tagged>, json!(all), 1).unwrap_err().0.contains("`balance`"));
}

#[test]
fn a_conversion_may_read_fields_that_it_does_not_write() {
    types! {
        #[serde(from = "AnyVersion")]
        struct Bank {
            cents: BTreeMap<String, u64>,
        }
        #[serde(untagged)]
        enum AnyVersion {
            New { cents: BTreeMap<String, u64> },
            Old { euros: BTreeMap<String, u64> },
        }
    }
    impl From<AnyVersion> for Bank {
        fn from(stored: AnyVersion) -> Self {
            let cents = match stored {
                AnyVersion::New { cents } => cents,
                AnyVersion::Old { euros } => euros.into_iter().map(|(name, n)| (name, n * 100)).collect(),
            };
            Self { cents }
        }
    }
    let euros: Value = (0..1100).map(|n| (n.to_string(), n)).collect();
    assert_eq!(read!(Bank, json!({ "euros": euros }), 1).unwrap().cents["7"], 700);
    assert!(read!(Bank, json!({ "euros": euros, "debts": {} }), 1).is_err());
}

#[test]
fn a_field_that_is_only_written_is_known() {
    types! {
        #[serde(tag = "kind")]
        struct Labelled {
            #[serde(skip_deserializing)]
            cached: u8,
        }
    }
    assert_eq!(read!(Labelled, json!({ "kind": "Labelled", "cached": 3 }), 2), Ok(Labelled { cached: 0 }));
}

#[test]
fn a_twin_in_a_tuple_does_not_mask_a_dropped_field() {
    let account = json!({ "cents": 1, "version": 1 });
    assert!(read!((Plain, Untagged), json!([{ "Open": account }, account]), 2).is_ok());
    types! { struct Cents { cents: u64 } }
    assert!(read!((Cents, Account), json!([account, account]), 2).unwrap_err().0.contains("`version`"));
}

#[test]
fn a_removed_field_is_dropped_only_where_it_is_declared() {
    types! {
        struct Slim {
            #[serde(skip_serializing)]
            history: RemovedField,
        }
        #[serde(tag = "type")]
        enum Either {
            Declared(Slim),
            Forgotten {},
        }
    }
    let large: Value = (0..1100).map(|n| (n.to_string(), json!({ "at": n }))).collect();
    for history in [json!(0), json!("x"), json!(["a", 1, 2]), large] {
        assert_eq!(read!(Slim, json!({ "history": history }), 1), Ok(Slim { history: RemovedField }));
        let [declared, forgotten] =
            ["Declared", "Forgotten"].map(|tag| json!({ "type": tag, "history": history }));
        assert!(read!(Vec<Either>, json!([declared]), 1).is_ok());
        assert!(read!(Vec<Either>, json!([declared, forgotten]), 1).is_err());
    }
    assert!(read!(Slim, json!({}), 1).is_ok());
    assert!(read!(Slim, json!({ "history": 1, "other": 1 }), 1).is_err());
}

#[test]
fn a_set_for_a_list_is_rejected_if_it_drops_a_duplicate() {
    types! {
        struct Cart {
            #[serde(alias = "goods")]
            items: BTreeSet<String>,
            #[serde(default = "pair")]
            limits: Vec<u8>,
        }
        #[serde(tag = "type")]
        enum Order {
            Place(Cart),
        }
        #[serde(from = "Vec<String>")]
        struct Converted(BTreeSet<String>);
    }
    impl From<Vec<String>> for Converted {
        fn from(items: Vec<String>) -> Self {
            Self(items.into_iter().collect())
        }
    }
    fn pair() -> Vec<u8> {
        vec![1, 1]
    }
    for (items, is_whole) in [(json!(["pear", "fig"]), true), (json!(["fig", "fig"]), false)] {
        let mut carts: Value =
            (0..200).map(|n| (n.to_string(), json!({ "items": [], "limits": [n, n] }))).collect();
        carts["last"] = json!({ "items": items });
        let results = [
            read!(HashSet<String>, items, 1).map(drop),
            read!(Converted, items, 1).map(drop),
            read!(Cart, json!({ "items": items }), 1).map(drop),
            read!(Cart, json!({ "goods": items }), 1).map(drop),
            read!(Order, json!({ "type": "Place", "items": items }), 1).map(drop),
            read!((Vec<u8>, HashSet<String>), json!([[7, 7], items]), 1).map(drop),
            read!(HashMap<String, Cart>, carts, 1).map(drop),
        ];
        for (case, result) in results.into_iter().enumerate() {
            assert_eq!(result.is_ok(), is_whole, "case {case} of {items}: {result:?}");
            assert!(
                result.err().is_none_or(|error| error.0.contains("drop items") && !error.0.contains("fig"))
            );
        }
    }
}

#[test]
fn a_map_is_rejected_if_it_drops_a_duplicate_key() {
    let decode = MessagePackOptions::default();
    assert_eq!(decode.decode(b"\x82\x01\x05\x02\x06"), Ok(BTreeMap::from([(1, 5), (2, 6)])));
    assert!(decode.decode::<BTreeMap<u8, u8>>(b"\x82\x01\x05\x01\x06").is_err());
}

#[test]
fn keys_that_become_equal_are_rejected_although_the_values_change_too() {
    /// Its keys ignore case, and its values have become floats. It adds up those of equal keys if `SUMS`.
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    #[serde(from = "BTreeMap<String, f64>")]
    struct Caseless<const SUMS: bool>(BTreeMap<String, f64>);
    impl<const SUMS: bool> From<BTreeMap<String, f64>> for Caseless<SUMS> {
        fn from(stored: BTreeMap<String, f64>) -> Self {
            let mut merged = BTreeMap::new();
            for (key, value) in stored {
                let kept = merged.entry(key.to_lowercase()).or_default();
                *kept = if SUMS { *kept + value } else { value };
            }
            Self(merged)
        }
    }
    for others in [0, 10, 63, 64, 500] {
        let mut stored: Value = (0..others).map(|n| (n.to_string(), n + 1)).collect();
        stored["zz"] = json!(7);
        assert!(read!(Caseless<false>, stored, 1).is_ok(), "{others} others");
        for value in [0, 7, 8] {
            stored["zZ"] = json!(value);
            let result = read!(Caseless<false>, stored, 1);
            assert!(result.is_err_and(|error| error.0.contains("drop items")), "{others} others, {value}");
        }
    }
    let total = Caseless([("a".into(), 3.0)].into());
    assert_eq!(read!(Caseless<true>, json!({ "a": 1, "A": 2 }), 1), Ok(total));
}

#[test]
fn a_list_may_shrink_without_a_loss() {
    types! {
        #[serde(from = "Vec<u64>")]
        struct Total(Vec<u64>);
        struct Slim {
            #[serde(skip_serializing)]
            history: RemovedField,
        }
        enum Command {
            #[serde(skip_serializing)]
            Retired(Vec<u8>),
        }
    }
    impl From<Vec<u64>> for Total {
        fn from(amounts: Vec<u64>) -> Self {
            Self(vec![amounts.iter().sum()])
        }
    }
    assert_eq!(read!(Total, json!([2, 2]), 1), Ok(Total(vec![4])));
    assert!(read!(Slim, json!({ "history": [2, 2] }), 1).is_ok());
    assert!(read!(Command, json!({ "Retired": [2, 2] }), 1).is_ok());
}

#[test]
fn nulls_that_the_supplement_tells_apart_are_not_duplicates() {
    let (options, mut bytes) = (MessagePackOptions::default(), Vec::new());
    let stored = vec![None, Some(None), Some(Some(1_u8))];
    let supplement = options.encode_exact(&stored, &mut bytes).unwrap();
    assert_eq!(options.decode_exact(&bytes, &supplement), Ok(BTreeSet::from_iter(stored)));
    bytes.clear();
    let supplement = options.encode_exact(&vec![Some(None::<u8>); 2], &mut bytes).unwrap();
    assert!(options.decode_exact::<BTreeSet<Option<Option<u8>>>>(&bytes, &supplement).is_err());
}

#[test]
fn a_struct_that_is_migrated_as_json_is_not_taken_for_a_map() {
    types! {
        #[serde(try_from = "Value")]
        struct Person {
            name: String,
        }
        #[serde(from = "Value")]
        struct Lenient {
            name: String,
        }
        #[serde(from = "BTreeMap<String, String>")]
        struct Joined {
            name: String,
        }
    }
    impl From<BTreeMap<String, String>> for Joined {
        fn from(old: BTreeMap<String, String>) -> Self {
            Self { name: old.into_values().chain([".".into()]).collect() }
        }
    }
    impl TryFrom<Value> for Person {
        type Error = &'static str;

        fn try_from(old: Value) -> Result<Self, Self::Error> {
            let part = |key: &str| old[key].as_str().ok_or("a part of the name is missing");
            Ok(Self { name: [part("first")?, part("last")?].join(" ") })
        }
    }
    impl From<Value> for Lenient {
        fn from(old: Value) -> Self {
            Self { name: ["first", "last"].map(|key| old[key].as_str().unwrap_or_default()).join(" ") }
        }
    }
    let old = json!({ "first": "a", "last": "b" });
    assert_eq!(read!(Person, old, 1), Ok(Person { name: "a b".into() }));
    assert_eq!(read!(Lenient, old, 1), Ok(Lenient { name: "a b".into() }));
    // A field that equals its default changes nothing, and yet is not lost.
    assert_eq!(read!(Joined, json!({ "first": "a", "last": "" }), 1), Ok(Joined { name: "a.".into() }));
}
