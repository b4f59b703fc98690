//! One line for each fact that a program can rely on, in the form `path | fact`.

use std::collections::{BTreeMap, BTreeSet};
use std::ptr;

use quote::{ToTokens, quote};
use syn::{Attribute, Fields, ImplItem, Item, ItemImpl, Signature, TraitItem, Type};

use crate::modules::{Definition, Modules, head, is_public, needs_cfg_test, segments};

struct Listing<'a> {
    modules: &'a Modules,
    /// The public paths of each item.
    paths: BTreeMap<*const Item, (&'a Item, Vec<String>)>,
    lines: BTreeSet<String>,
}

pub fn lines(modules: &Modules) -> BTreeSet<String> {
    let mut listing = Listing { modules, paths: BTreeMap::new(), lines: BTreeSet::new() };
    listing.visit(&[], "coterie");
    let Listing { mut paths, mut lines, .. } = listing;
    // An item with several paths is described at the first.
    for (item, paths) in paths.values_mut() {
        paths.sort();
        lines.extend(item_facts(item).iter().map(|fact| format!("{} | {fact}", paths[0])));
        lines.extend(paths[1..].iter().map(|path| format!("{path} | use {}", paths[0])));
    }
    for (path, module) in &modules.0 {
        for item in &module.items {
            let Item::Impl(block) = item else { continue };
            let local = |name: &syn::Path| {
                modules.resolve(path, &segments(name)).into_iter().find_map(|it| match it {
                    Definition::Item(item) => Some(paths.get(&ptr::from_ref(item))),
                    Definition::Module(_) => None,
                })
            };
            // Each is `None` for an item of another crate, and `Some(None)` for a private one.
            let of_trait = block.trait_.as_ref().and_then(|(_, name, _)| local(name));
            let of_type = if let Type::Path(it) = &*block.self_ty { local(&it.path) } else { None };
            match (of_type, of_trait) {
                (Some(None), _) | (_, Some(None)) | (None, None) => {}
                (Some(Some((_, paths))), _) => {
                    lines.extend(impl_facts(block).iter().map(|it| format!("{} | {it}", paths[0])));
                }
                (None, Some(Some((_, paths)))) => {
                    lines.insert(format!("{} | impl for {}", paths[0], text(&block.self_ty)));
                }
            }
        }
    }
    lines
}

impl<'a> Listing<'a> {
    /// Adds what `module` exports, under the public path `at`.
    fn visit(&mut self, module: &[String], at: &str) {
        let content = &self.modules.0[module];
        for item in &content.items {
            if let Item::Macro(call) = item
                && call.ident.is_none()
                // It defines a crate-private enum.
                && !call.mac.path.is_ident("seeded_defects")
            {
                self.lines.insert(format!("{at} | {}", text(&call.mac)));
            }
            let Some((name, ..)) = head(item).filter(|it| is_public(it.1)) else { continue };
            let definition = match item {
                Item::Mod(it) => {
                    self.add_condition(&format!("{at}::{name}"), &it.attrs, "mod");
                    Definition::Module([module, &[name.to_string()]].concat())
                }
                _ => Definition::Item(item),
            };
            self.export(definition, format!("{at}::{name}"));
        }
        for import in content.imports.iter().filter(|import| import.is_public) {
            let found = self.modules.resolve(module, &import.path);
            let path = format!("{at}::{}", import.name.as_deref().unwrap_or("*"));
            self.add_condition(&path, &import.attributes, "use");
            if found.is_empty() {
                self.lines.insert(format!("{path} | use {}", import.path.join("::")));
            }
            for definition in found {
                match definition {
                    Definition::Module(inner) if import.name.is_none() => self.visit(&inner, at),
                    _ => self.export(definition, path.clone()),
                }
            }
        }
    }

    fn add_condition(&mut self, path: &str, attributes: &[Attribute], kind: &str) {
        let marks = marks(attributes);
        if !marks.is_empty() {
            self.lines.insert(format!("{path} | {marks}{kind}"));
        }
    }

    fn export(&mut self, definition: Definition<'a>, path: String) {
        match definition {
            Definition::Module(module) => {
                self.lines.insert(format!("{path} | mod"));
                self.visit(&module, &path);
            }
            Definition::Item(item) if head(item).is_some_and(|it| is_public(it.1)) => {
                self.paths.entry(ptr::from_ref(item)).or_insert((item, vec![])).1.push(path);
            }
            Definition::Item(_) => {}
        }
    }
}

fn item_facts(item: &Item) -> Vec<String> {
    let marks = head(item).map(|it| marks(it.2)).unwrap_or_default();
    let declare = |kind: &str, generics: &syn::Generics| {
        let bounds = &generics.where_clause;
        format!("{marks}{kind}{}", text(&quote!(#generics #bounds)))
    };
    match item {
        Item::Const(it) => vec![format!("{marks}const: {}", text(&it.ty))],
        Item::Static(it) => vec![format!("{marks}static: {}", text(&it.ty))],
        Item::Fn(it) => vec![format!("{marks}{}", signature(&it.sig))],
        Item::Type(it) => vec![format!("{} = {}", declare("type", &it.generics), text(&it.ty))],
        Item::Struct(it) => {
            let fields = it.fields.iter().enumerate().map(|(index, field)| {
                let name = field.ident.as_ref().map_or_else(|| index.to_string(), text);
                if is_public(&field.vis) {
                    format!("field {name}: {}", text(&field.ty))
                } else {
                    "has private fields".to_owned()
                }
            });
            fields.chain([declare("struct", &it.generics)]).collect()
        }
        Item::Enum(it) => {
            let variants = it.variants.iter().map(variant);
            variants.chain([declare("enum", &it.generics)]).collect()
        }
        Item::Trait(it) => {
            let members = it.items.iter().map(|member| match member {
                TraitItem::Fn(it) if it.default.is_some() => signature(&it.sig),
                TraitItem::Fn(it) => signature(&it.sig) + " (required)",
                TraitItem::Const(it) => text(&syn::TraitItemConst { attrs: vec![], ..it.clone() }),
                TraitItem::Type(it) => text(&syn::TraitItemType { attrs: vec![], ..it.clone() }),
                other => text(other),
            });
            let bounds = it.supertraits.iter().map(|bound| format!("requires {}", text(bound)));
            members.chain(bounds).chain([declare("trait", &it.generics)]).collect()
        }
        _ => unreachable!("only items with a name are exported"),
    }
}

fn impl_facts(block: &ItemImpl) -> Vec<String> {
    let condition = marks(&block.attrs);
    if let Some((_, name, _)) = &block.trait_ {
        let bounds = &block.generics.where_clause;
        let head =
            format!("{condition}impl{} {}", text(&block.generics), text(&quote!(#name #bounds)));
        let types = block.items.iter().filter_map(|member| match member {
            ImplItem::Type(it) => Some(format!("{head}: type {} = {}", it.ident, text(&it.ty))),
            _ => None,
        });
        return types.chain([head.clone()]).collect();
    }
    let members = block.items.iter().filter_map(|member| match member {
        ImplItem::Fn(it) if is_public(&it.vis) && !needs_cfg_test(&it.attrs) => {
            Some(marks(&it.attrs) + &signature(&it.sig))
        }
        ImplItem::Const(it) if is_public(&it.vis) && !needs_cfg_test(&it.attrs) => {
            Some(format!("const {}: {}", it.ident, text(&it.ty)))
        }
        _ => None,
    });
    members.map(|member| format!("{condition}{member}")).collect()
}

fn variant(variant: &syn::Variant) -> String {
    let mut fields: Fields = variant.fields.clone();
    fields.iter_mut().for_each(|field| field.attrs.clear());
    let name = &variant.ident;
    let number = variant.discriminant.as_ref().map(|(_, number)| quote!(= #number));
    format!("{}variant {}", marks(&variant.attrs), text(&quote!(#name #fields #number)))
}

fn signature(signature: &Signature) -> String {
    text(signature).replace("(mut self", "(self")
}

/// The attributes that matter to a program.
fn marks(attributes: &[Attribute]) -> String {
    let matters = |it: &&Attribute| {
        ["cfg", "derive", "non_exhaustive"].iter().any(|name| it.path().is_ident(name))
    };
    attributes.iter().filter(matters).map(|it| text(it) + " ").collect()
}

/// Tokens, spaced roughly as in source code.
fn text(tokens: &impl ToTokens) -> String {
    let mut text = tokens.to_token_stream().to_string();
    for tight in ["::", "<", "(", "[", ",", ":", ";", ">", ")", "!"] {
        text = text.replace(&format!(" {tight}"), tight);
    }
    for tight in ["::", "<", "&", "#"] {
        text = text.replace(&format!("{tight} "), tight);
    }
    text.replace(",)", ")").replace(", }", " }")
}
