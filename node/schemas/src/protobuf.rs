//! Compiles the Protobuf schemas that a registry accepts, and finds a value's message type.
//! `protobuf_json` converts the message.

use std::collections::{BTreeMap, BTreeSet};

use prost_reflect::prost_types::field_descriptor_proto::Label;
use prost_reflect::prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, MessageOptions, UninterpretedOption,
};
use prost_reflect::{DynamicMessage, FileDescriptor, MessageDescriptor};
use protox::file::{ChainFileResolver, File, FileResolver, GoogleFileResolver};
use protox::{Compiler, Error};

use crate::protobuf_imports;
use crate::protobuf_json::AsJson;
use crate::schema::{Source, json_of};

/// The name under which the schema itself is compiled.
const ROOT: &str = "(schema)";

pub(crate) struct ProtobufSchema(FileDescriptor);

/// The texts of `.proto` files, by the names under which they are imported.
struct Files(BTreeMap<String, String>);

impl ProtobufSchema {
    pub(crate) fn compile(source: &Source) -> Result<ProtobufSchema, String> {
        let mut files = BTreeMap::from_iter(protobuf_imports::files());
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
        json_of(&AsJson(&message))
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
        (file.options, file.service, file.source_code_info) = (None, Vec::new(), None);
        file.message_type.iter_mut().for_each(restore_maps);
        file.message_type.iter_mut().for_each(adapt_message);
        file.enum_type.iter_mut().for_each(adapt_enum);
        file.extension.iter_mut().for_each(|extension| extension.options = None);
        Ok(File::from_file_descriptor_proto(file))
    }
}

/// Removes the options that decoding does not need. A registry does not check them, and Confluent's
/// own change between its releases. The decoder reads packed and unpacked lists alike.
fn adapt_message(message: &mut DescriptorProto) {
    if let Some(options) = &mut message.options {
        options.uninterpreted_option.retain(|option| is_named(option, "map_entry"));
    }
    let mut names = BTreeSet::new();
    for field in &mut message.field {
        (field.options, field.json_name) = (None, field.name.clone());
        // The compiler refuses `_id` beside `id`, or `ID`, which tables and documents do have.
        if !names.insert(field.name().replace('_', "").to_lowercase()) {
            field.name = Some(format!("renamed_field_{}", field.number()));
        }
    }
    message.extension.iter_mut().for_each(|extension| extension.options = None);
    message.extension_range.iter_mut().for_each(|range| range.options = None);
    message.oneof_decl.iter_mut().for_each(|oneof| oneof.options = None);
    message.enum_type.iter_mut().for_each(adapt_enum);
    message.nested_type.iter_mut().for_each(adapt_message);
}

fn adapt_enum(of: &mut EnumDescriptorProto) {
    if let Some(options) = &mut of.options {
        options.uninterpreted_option.retain(|option| is_named(option, "allow_alias"));
    }
    of.value.iter_mut().for_each(|value| value.options = None);
}

fn is_named(option: &UninterpretedOption, name: &str) -> bool {
    matches!(&option.name[..], [only] if !only.is_extension && only.name_part == name)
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
