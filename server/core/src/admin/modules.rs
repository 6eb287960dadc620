//! Presents the extension types as the Redis modules that clients look for.

use engine::reply::Reply;
use engine::types::TYPES;

/// The list in the replies of MODULE LIST and HELLO.
pub fn write_modules(reply: &mut Reply<'_>) {
    reply.array(TYPES.len());
    for (name, version) in TYPES.iter().map(|kind| kind.module) {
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
    TYPES.iter().map(|kind| kind.module).fold("# Modules\r\n".into(), |text, (name, version)| {
        format!("{text}module:name={name},ver={version},{CONSTANT}\r\n")
    })
}
