//! JSON.DEL and JSON.CLEAR.

use super::access::{Edit, Target, edit_document, reply_count};
use super::errors::wrong_arity;
use super::set::exists;
use crate::command::context::WriteContext;
use crate::command::error::CommandResult;
use crate::command::events::EventClass;
use crate::resp::Reply;
use crate::types::json::path::{Budget, Path};
use crate::types::json::{Array, Object, Value};

/// `JSON.DEL key [path [KEEPEMPTY]]`, alias JSON.FORGET. Without `KEEPEMPTY`, emptying the root deletes the key.
pub(super) fn del(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let target = Target::of(args);
    let keeps_empty = args.get(3).is_some_and(|word| word.eq_ignore_ascii_case(b"KEEPEMPTY"));
    let (mut count, mut removes_key) = (0, false);
    if !target.is_root() {
        let mut budget = Budget::at(ctx.level);
        edit_document(ctx, target.key, "json.del", |document| {
            count = document.remove(Path::parse(target.path)?.locate(document.root(), &mut budget)?);
            removes_key = count > 0 && !keeps_empty && document.root().child(0).is_none();
            Ok(count > 0)
        })?;
    } else if exists(ctx, target.key)? {
        (count, removes_key) = (1, true);
        ctx.changed(1, EventClass::Module, "json.del", target.key);
    }
    if removes_key {
        // Redis emits no `del` event here.
        let (at, now) = (ctx.at(target.key), ctx.now);
        ctx.engine_mut(at).remove(at, now)?;
    }
    reply_count(reply, count);
    Ok(())
}

/// `JSON.CLEAR key [path]`
pub(super) fn clear(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    if args.len() > 3 {
        return Err(wrong_arity(args));
    }
    let accepts = |value: &Value| value.child(0).is_some() || value.as_f64().is_some_and(|number| number != 0.0);
    let edited = Edit { event: "json.clear", accepts, growth_bytes: 0 }.run(ctx, Target::of(args), |node| {
        let empty = match node.value() {
            Value::Array(_) => Value::Array(Array::default()),
            Value::Object(_) => Value::Object(Object::default()),
            _ => Value::Int(0),
        };
        Ok(Some(node.replace(&empty)?))
    })?;
    reply_count(reply, edited.results.iter().flatten().count());
    Ok(())
}
