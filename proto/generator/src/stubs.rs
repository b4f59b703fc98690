//! Rewrites the bodies of unary stubs to call `src/proto/codec/unary.rs`. Their signatures stay.

use anyhow::ensure;
use protox::prost_reflect::{MethodDescriptor, ServiceDescriptor};
use syn::visit_mut::{self, VisitMut};
use syn::{Arm, Ident, ImplItemFn, ItemMod, Pat, parse_quote};

/// `module` is the service's client or its server.
pub fn share_unary_code(module: &mut ItemMod, service: &ServiceDescriptor) -> anyhow::Result<()> {
    for method in service.methods() {
        if !method.is_client_streaming() && !method.is_server_streaming() {
            let mut stub = Stub::of(&method);
            stub.visit_item_mod_mut(module);
            ensure!(stub.found == 1, "{} has {} stubs of {}", module.ident, stub.found, stub.path);
        }
    }
    Ok(())
}

pub fn snake_case(name: &str) -> String {
    let mut snake = String::new();
    for letter in name.chars() {
        if letter.is_uppercase() && !snake.is_empty() {
            snake.push('_');
        }
        snake.extend(letter.to_lowercase());
    }
    snake
}

/// Finds the stub of one method, and replaces its body.
struct Stub {
    path: String,
    service_trait: Ident,
    function: Ident,
    found: usize,
}

impl Stub {
    fn of(method: &MethodDescriptor) -> Self {
        let service = method.parent_service();
        let ident = |name: &str| syn::parse_str(name).expect("protobuf names are identifiers");
        Self {
            path: format!("/{}/{}", service.full_name(), method.name()),
            service_trait: ident(service.name()),
            function: ident(&snake_case(method.name())),
            found: 0,
        }
    }
}

impl VisitMut for Stub {
    /// A client has a function for each method.
    fn visit_impl_item_fn_mut(&mut self, function: &mut ImplItemFn) {
        if function.sig.ident != self.function {
            return visit_mut::visit_impl_item_fn_mut(self, function);
        }
        let path = &self.path;
        function.block = parse_quote!({
            crate::codec::unary::call(&mut self.inner, request.into_request(), #path).await
        });
        self.found += 1;
    }

    /// A server matches on the path.
    fn visit_arm_mut(&mut self, arm: &mut Arm) {
        let Self { path, service_trait, function, .. } = &*self;
        let pattern: Pat = parse_quote!(#path);
        if arm.pat != pattern {
            return;
        }
        arm.body = parse_quote!({
            let inner = self.inner.clone();
            crate::codec::unary::serve(
                (self.accept_compression_encodings, self.send_compression_encodings),
                (self.max_decoding_message_size, self.max_encoding_message_size),
                req,
                move |request| async move { <T as #service_trait>::#function(&inner, request).await },
            )
        });
        self.found += 1;
    }
}
