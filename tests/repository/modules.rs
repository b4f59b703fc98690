//! The modules of a crate, and what the names in each refer to.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use quote::ToTokens as _;
use syn::{Attribute, Ident, Item, UseTree};

/// The path of a module. That of the crate root is empty.
pub type ModulePath = Vec<String>;

#[derive(Default)]
pub struct Modules(pub BTreeMap<ModulePath, Module>);

#[derive(Default)]
pub struct Module {
    pub items: Vec<Item>,
    pub imports: Vec<Import>,
}

/// One leaf of a `use` declaration.
pub struct Import {
    pub path: Vec<String>,
    /// `None` for a glob.
    pub name: Option<String>,
}

pub enum Definition<'a> {
    Module(ModulePath),
    Item(&'a Item),
}

impl Modules {
    /// Parses a crate root whose other files are in `directory`, without its tests.
    pub fn parse(source: &str, directory: &Path) -> Self {
        let mut modules = Self::default();
        modules.add(&[], syn::parse_file(source).unwrap().items, directory, false);
        modules
    }

    /// [`Self::parse`], with the tests.
    pub fn parse_with_tests(source: &str, directory: &Path) -> Self {
        let mut modules = Self::default();
        modules.add(&[], syn::parse_file(source).unwrap().items, directory, true);
        modules
    }

    /// What `path` names in `module`. It is empty for an item of another crate.
    pub fn resolve(&self, module: &[String], path: &[String]) -> Vec<Definition<'_>> {
        self.follow(module, path, &mut vec![])
    }

    fn add(&mut self, path: &[String], mut items: Vec<Item>, directory: &Path, tests: bool) {
        let mut module = Module::default();
        while let Some(item) = items.pop() {
            match &item {
                _ if !tests && is_for_tests(&item) => continue,
                Item::Use(it) => flatten(&it.tree, &[], &mut module.imports),
                // Only `proto/mod.rs` includes a file: the generated code.
                Item::Macro(it) if segments(&it.mac.path) == ["include"] => {
                    let file = it.mac.parse_body::<syn::LitStr>().unwrap().value();
                    items.extend(read(&directory.join(file)));
                    continue;
                }
                Item::Mod(it) => {
                    let inner = directory.join(it.ident.to_string());
                    let content = match (&it.content, path_attribute(&it.attrs)) {
                        (Some((_, content)), _) => content.clone(),
                        (None, None) => {
                            read_any([inner.with_extension("rs"), inner.join("mod.rs")])
                        }
                        (None, Some(file)) => {
                            read_any([directory.with_file_name(&file), directory.join(&file)])
                        }
                    };
                    self.add(&[path, &[it.ident.to_string()]].concat(), content, &inner, tests);
                }
                _ => {}
            }
            module.items.push(item);
        }
        self.0.insert(path.to_vec(), module);
    }

    /// `open` holds the lookups in progress, because globs can import each other.
    fn follow(
        &self,
        module: &[String],
        path: &[String],
        open: &mut Vec<ModulePath>,
    ) -> Vec<Definition<'_>> {
        let mut found = vec![Definition::Module(module.to_vec())];
        for segment in path {
            let Some(module) = found.into_iter().find_map(Definition::into_module) else {
                return vec![];
            };
            found = match segment.as_str() {
                "crate" => vec![Definition::Module(vec![])],
                "self" => vec![Definition::Module(module)],
                "super" => vec![Definition::Module(module[..module.len() - 1].to_vec())],
                name => self.look_up(&module, name, open),
            };
        }
        found
    }

    fn look_up(
        &self,
        module: &[String],
        name: &str,
        open: &mut Vec<ModulePath>,
    ) -> Vec<Definition<'_>> {
        let full = [module, &[name.to_owned()]].concat();
        if open.contains(&full) {
            return vec![];
        }
        open.push(full.clone());
        let Module { items, imports } = &self.0[module];
        let mut found = vec![];
        for item in items.iter().filter(|item| head(item).is_some_and(|it| it.0 == name)) {
            found.push(match item {
                Item::Mod(_) => Definition::Module(full.clone()),
                _ => Definition::Item(item),
            });
        }
        let named: Vec<_> = imports.iter().filter(|it| it.name.as_deref() == Some(name)).collect();
        for import in &named {
            found.extend(self.follow(module, &import.path, open));
        }
        if found.is_empty() && named.is_empty() {
            for glob in imports.iter().filter(|import| import.name.is_none()) {
                let path = [&glob.path[..], &[name.to_owned()]].concat();
                found.extend(self.follow(module, &path, open));
            }
        }
        open.pop();
        found
    }
}

impl Definition<'_> {
    fn into_module(self) -> Option<ModulePath> {
        match self {
            Self::Module(path) => Some(path),
            Self::Item(_) => None,
        }
    }
}

/// The name and attributes of an item that has a name.
fn head(item: &Item) -> Option<(&Ident, &[Attribute])> {
    Some(match item {
        Item::Const(it) => (&it.ident, &it.attrs),
        Item::Enum(it) => (&it.ident, &it.attrs),
        Item::Fn(it) => (&it.sig.ident, &it.attrs),
        Item::Mod(it) => (&it.ident, &it.attrs),
        Item::Static(it) => (&it.ident, &it.attrs),
        Item::Struct(it) => (&it.ident, &it.attrs),
        Item::Trait(it) => (&it.ident, &it.attrs),
        Item::Type(it) => (&it.ident, &it.attrs),
        _ => return None,
    })
}

fn segments(path: &syn::Path) -> Vec<String> {
    path.segments.iter().map(|segment| segment.ident.to_string()).collect()
}

/// Whether these attributes leave an item out of the library that applications get.
fn needs_cfg_test(attributes: &[Attribute]) -> bool {
    let conditions = attributes.iter().filter(|it| it.path().is_ident("cfg"));
    let mut conditions =
        conditions.map(|it| it.meta.to_token_stream().to_string().replace(' ', ""));
    conditions.any(|text| {
        ["cfg(test)", "all(test,", "any(test,fuzzing)"].iter().any(|it| text.contains(it))
    })
}

fn is_for_tests(item: &Item) -> bool {
    needs_cfg_test(match item {
        Item::Use(it) => &it.attrs,
        Item::Impl(it) => &it.attrs,
        _ => head(item).map_or(&[], |it| it.1),
    })
}

fn path_attribute(attributes: &[Attribute]) -> Option<String> {
    let attribute = attributes.iter().find(|it| it.path().is_ident("path"))?;
    let value = attribute.meta.require_name_value().unwrap().value.to_token_stream();
    Some(syn::parse2::<syn::LitStr>(value).unwrap().value())
}

fn read_any(candidates: [PathBuf; 2]) -> Vec<Item> {
    read(candidates.iter().find(|file| file.exists()).unwrap())
}

fn read(file: &Path) -> Vec<Item> {
    syn::parse_file(&fs::read_to_string(file).unwrap()).unwrap().items
}

fn flatten(tree: &UseTree, prefix: &[String], imports: &mut Vec<Import>) {
    let with = |last: &Ident| [prefix, &[last.to_string()]].concat();
    let (path, name) = match tree {
        UseTree::Path(it) => return flatten(&it.tree, &with(&it.ident), imports),
        UseTree::Group(it) => {
            return it.items.iter().for_each(|tree| flatten(tree, prefix, imports));
        }
        UseTree::Name(it) if it.ident == "self" => (prefix.to_vec(), prefix.last().cloned()),
        UseTree::Name(it) => (with(&it.ident), Some(it.ident.to_string())),
        UseTree::Rename(it) => (with(&it.ident), Some(it.rename.to_string())),
        UseTree::Glob(_) => (prefix.to_vec(), None),
    };
    imports.push(Import { path, name });
}
