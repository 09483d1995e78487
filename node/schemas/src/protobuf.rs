//! Converts Protobuf to JSON, with the field names of the `.proto` file.
//!
//! Unlike in Protobuf's own JSON, 64-bit integers are numbers and fields with their default value
//! are present, so that `data.amount == 0` holds.

use std::collections::BTreeMap;

use prost_reflect::prost_types::field_descriptor_proto::Label;
use prost_reflect::prost_types::{DescriptorProto, FieldDescriptorProto, MessageOptions};
use prost_reflect::{DynamicMessage, FileDescriptor, MessageDescriptor, SerializeOptions};
use protox::file::{ChainFileResolver, File, FileResolver, GoogleFileResolver};
use protox::{Compiler, Error};
use serde::{Serialize, Serializer};

use crate::schema::{Source, json_of};

/// The name under which the schema itself is compiled.
const ROOT: &str = "(schema)";

const OPTIONS: SerializeOptions = SerializeOptions::new()
    .use_proto_field_name(true)
    .stringify_64_bit_integers(false)
    .skip_default_fields(false);

/// Messages of `google/type`, for which serializers register no reference. Their fields are
/// numbered in this order.
const COMMON_TYPES: [(&str, &[&str]); 6] = [
    ("Date", &["int32 year", "int32 month", "int32 day"]),
    ("Decimal", &["string value"]),
    ("Fraction", &["int64 numerator", "int64 denominator"]),
    ("LatLng", &["double latitude", "double longitude"]),
    ("Money", &["string currency_code", "int64 units", "int32 nanos"]),
    ("TimeOfDay", &["int32 hours", "int32 minutes", "int32 seconds", "int32 nanos"]),
];

pub(crate) struct ProtobufSchema(FileDescriptor);

/// The texts of `.proto` files, by the names under which they are imported.
struct Files(BTreeMap<String, String>);

struct AsJson(DynamicMessage);

impl ProtobufSchema {
    pub(crate) fn compile(source: &Source) -> Result<ProtobufSchema, String> {
        let mut files = BTreeMap::from(COMMON_TYPES.map(common_type_file));
        files.extend(source.references.iter().cloned());
        files.insert(ROOT.to_owned(), source.text.clone());
        let mut resolver = ChainFileResolver::new();
        resolver.add(GoogleFileResolver::new());
        resolver.add(Files(files));
        let mut compiler = Compiler::with_file_resolver(resolver);
        compiler.open_file(ROOT).map_err(|error| error.to_string())?;
        let file = compiler.descriptor_pool().get_file_by_name(ROOT);
        Ok(ProtobufSchema(file.expect("it was just compiled")))
    }

    pub(crate) fn decode(&self, mut payload: &[u8]) -> Result<Vec<u8>, String> {
        let message = self.message(&mut payload).ok_or("the schema lacks its message type")?;
        let message =
            DynamicMessage::decode(message, payload).map_err(|error| error.to_string())?;
        json_of(&AsJson(message))
    }

    /// Reads which message of the file the payload is: a count, and that many indexes of nested
    /// messages. A count of 0 stands for the first message.
    fn message(&self, payload: &mut &[u8]) -> Option<MessageDescriptor> {
        let mut next = || {
            let zigzag = prost::encoding::decode_varint(payload).ok().filter(|n| n % 2 == 0)?;
            usize::try_from(zigzag / 2).ok()
        };
        let count = next()?;
        let outermost = self.0.messages().nth(if count == 0 { 0 } else { next()? })?;
        (1..count).try_fold(outermost, |outer, _| outer.child_messages().nth(next()?))
    }
}

impl FileResolver for Files {
    fn open_file(&self, name: &str) -> Result<File, Error> {
        let text = self.0.get(name).ok_or_else(|| Error::file_not_found(name))?;
        let mut file = File::from_source(name, text)?.file_descriptor_proto().clone();
        file.message_type.iter_mut().for_each(restore_maps);
        Ok(File::from_file_descriptor_proto(file))
    }
}

fn common_type_file((message, fields): (&str, &[&str])) -> (String, String) {
    let fields = fields.iter().zip(1..).map(|(field, number)| format!("{field} = {number};"));
    let fields = String::from_iter(fields);
    let text = format!("syntax = 'proto3'; package google.type; message {message} {{{fields}}}");
    (format!("google/type/{}.proto", message.to_lowercase()), text)
}

/// Karapace returns `map<K, V> tags` as the `repeated TagsEntry tags` that `protoc` makes of it,
/// but without the mark of a map.
fn restore_maps(message: &mut DescriptorProto) {
    for nested in &mut message.nested_type {
        restore_maps(nested);
        let fields =
            Vec::from_iter(nested.field.iter().map(|field| (field.name(), field.number())));
        let is_its_list = |field: &FieldDescriptorProto| {
            let entry = format!("{}Entry", field.name().replace('_', ""));
            field.label() == Label::Repeated
                && entry.eq_ignore_ascii_case(nested.name())
                && field.type_name().ends_with(nested.name())
        };
        if fields == [("key", 1), ("value", 2)] && message.field.iter().any(is_its_list) {
            nested.options = Some(MessageOptions { map_entry: Some(true), ..Default::default() });
        }
    }
}

impl Serialize for AsJson {
    fn serialize<S: Serializer>(&self, json: S) -> Result<S::Ok, S::Error> {
        self.0.serialize_with_options(json, &OPTIONS)
    }
}
