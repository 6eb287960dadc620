//! Lists the built-in modules.

use engine::modules::Module;
use engine::reply::Reply;

/// The list in the replies of MODULE LIST and HELLO.
pub fn write_modules(reply: &mut Reply<'_>) {
    reply.array(Module::all().count());
    for Module { name, version, .. } in Module::all() {
        reply.map(4);
        ["name", name, "ver"].iter().for_each(|text| reply.bulk(text.as_bytes()));
        reply.integer(version.into());
        ["path", "", "args"].iter().for_each(|text| reply.bulk(text.as_bytes()));
        reply.array(0);
    }
}

/// The section of INFO.
pub fn info() -> String {
    const CONSTANT: &str = "api=1,filters=0,usedby=[],using=[],options=[]";
    Module::all().fold("# Modules\r\n".into(), |text, Module { name, version, .. }| {
        format!("{text}module:name={name},ver={version},{CONSTANT}\r\n")
    })
}
