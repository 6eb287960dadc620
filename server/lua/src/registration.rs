//! The functions that the top level of a library has registered.

use engine::limits::SYSTEM_RECORD_BYTES_MAX;
use engine::system::library::Declaration;

use crate::stack::{At, Stack, Value};
use crate::state::{Frame, Function};

pub type Registered = Vec<(Declaration, Function)>;

/// Reads the two results of `opener.lua`: the declarations and the library's environment.
pub(crate) fn read(frame: &mut Frame<'_>) -> Result<Registered, Vec<u8>> {
    let stack = &mut frame.stack;
    let mut declarations = Vec::new();
    let mut bytes_left = SYSTEM_RECORD_BYTES_MAX;
    loop {
        let fields = stack.push_element(1, declarations.len() + 1);
        if stack.get(fields) != Value::Table {
            break;
        }
        let name =
            read_text_field(stack, fields, c"function_name", &mut bytes_left)?.unwrap_or_default();
        let description = read_text_field(stack, fields, c"description", &mut bytes_left)?;
        let bits = stack.push_field(fields, c"bits");
        let flags = if let Value::Number(bits) = stack.get(bits) { bits as u8 } else { 0 };
        declarations.push(Declaration { name, flags, description });
        stack.drop_from(fields);
    }
    stack.trust_environment(2);
    let with_callback = |(declaration, nth)| {
        let fields = stack.push_element(1, nth);
        stack.push_field(fields, c"callback");
        let function = Function::from_top(stack);
        stack.drop_from(fields);
        (declaration, function)
    };
    Ok(declarations.into_iter().zip(1..).map(with_callback).collect())
}

fn read_text_field(
    stack: &mut Stack<'_>,
    table: At,
    name: &std::ffi::CStr,
    bytes_left: &mut usize,
) -> Result<Option<Vec<u8>>, Vec<u8>> {
    let field = stack.push_field(table, name);
    let Value::Bytes(text) = stack.get(field) else { return Ok(None) };
    *bytes_left =
        bytes_left.checked_sub(text.len()).ok_or("ERR Names and descriptions are too long")?;
    Ok(Some(text.to_vec()))
}
