//! The state of work under way between cores: [`forwards`], [`gatherings`], [`inquiries`].

pub mod gatherings;
pub mod inquiries;
