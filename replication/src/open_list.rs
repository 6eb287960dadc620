//! Declares the lists of deliberate bugs and of rare paths, which may grow in any release.

/// Declares a non-exhaustive enum of unit variants, and a constant with all of them.
macro_rules! open_list {
    ($(#[$doc:meta])* pub enum $name:ident { $($(#[$variant_doc:meta])* $variant:ident,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum $name {
            $($(#[$variant_doc])* $variant,)*
        }

        impl $name {
            /// All variants, in their order.
            #[cfg(any(test, feature = "planted-faults"))]
            pub const ALL: &[$name] = &[$($name::$variant),*];
        }
    };
}
pub(crate) use open_list;
