//! `#[derive(SendSync)]` proves once that a struct is `Send` and `Sync`.
//!
//! The compiler decides auto traits by walking a type's fields, and repeats the walk for every spawned or boxed future that holds the
//! type. From a shared service such as `Streams`, the walk covers most of the broker. An explicit implementation ends it there.

use proc_macro2::TokenStream;
use quote::quote;
use syn::{Data, DeriveInput, Error, parse_macro_input};

/// Implements `Send` and `Sync` for a struct without generic parameters. Fails to compile unless every field has both traits.
#[proc_macro_derive(SendSync)]
pub fn derive_send_sync(input: proc_macro::TokenStream) -> proc_macro::TokenStream {
    expand(&parse_macro_input!(input)).into()
}

fn expand(input: &DeriveInput) -> TokenStream {
    let name = &input.ident;
    let fields = match &input.data {
        Data::Struct(data) if input.generics.params.is_empty() => &data.fields,
        _ => {
            let message = "SendSync needs a struct without generic parameters";
            return Error::new_spanned(name, message).into_compile_error();
        }
    };
    let types = fields.iter().map(|field| &field.ty);
    quote! {
        // SAFETY: the assertions below are the rule by which the compiler would implement both traits.
        unsafe impl ::core::marker::Send for #name {}
        unsafe impl ::core::marker::Sync for #name {}
        const _: () = {
            const fn assert_send_sync<T: ::core::marker::Send + ::core::marker::Sync + ?Sized>() {}
            #(assert_send_sync::<#types>();)*
        };
    }
}

#[cfg(test)]
mod tests {
    use syn::parse_quote;

    use super::*;

    #[test]
    fn every_field_is_asserted() {
        let code = expand(&parse_quote! { struct Service { count: Count, name: Name } }).to_string();
        assert!(
            code.contains("assert_send_sync :: < Count > () ; assert_send_sync :: < Name > () ;"),
            "{code}"
        );
    }

    #[test]
    fn other_items_get_an_error_and_no_implementation() {
        for item in [
            parse_quote! { struct Generic<T>(T); },
            parse_quote! { enum Choice { One(Count) } },
        ] {
            let code = expand(&item).to_string();
            assert!(code.contains("compile_error") && !code.contains("impl"), "{code}");
        }
    }
}
