//! Which source file imports which.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use syn::Item;

use super::paths::paths_in;
use crate::modules::{Definition, Modules};

/// For each file, the files that it imports, and the names that it takes from them.
#[derive(Default)]
pub struct Imports(pub BTreeMap<String, BTreeMap<String, BTreeSet<String>>>);

impl Imports {
    /// The imports of a crate's non-test code. A file is named by its module path. A re-export is
    /// not an import: whoever uses the name imports the file that defines it.
    pub fn of_crate(modules: &Modules) -> Self {
        let mut files = BTreeMap::from([(vec![], "crate".to_owned())]);
        let mut owners = BTreeMap::new();
        for (path, module) in &modules.0 {
            for item in &module.items {
                owners.insert(std::ptr::from_ref(item), path);
                if let Item::Mod(child) = item {
                    let inner = [&path[..], &[child.ident.to_string()]].concat();
                    let is_inline = child.content.is_some();
                    let file = if is_inline { files[path].clone() } else { inner.join("::") };
                    files.insert(inner, file);
                }
            }
        }
        let mut imports = Self::default();
        for (path, module) in &modules.0 {
            for named in module.items.iter().flat_map(paths_in).collect::<BTreeSet<_>>() {
                // In `Type::function`, the item is a prefix of the path.
                for end in 1..=named.len() {
                    for definition in modules.resolve(path, &named[..end]) {
                        if let Definition::Item(item) = definition {
                            let owner = owners[&std::ptr::from_ref(item)];
                            imports.add(&files[path], &files[owner], &named[end - 1]);
                        }
                    }
                }
            }
        }
        imports
    }

    /// The relative imports of a flat Python package, including those for the type checker.
    pub fn of_python_package(directory: &Path) -> Self {
        let mut imports = Self::default();
        for path in fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()) {
            if path.extension().is_none_or(|extension| extension != "py") {
                continue;
            }
            let file = path.file_stem().unwrap().to_str().unwrap();
            for line in fs::read_to_string(&path).unwrap().lines() {
                match line.trim().strip_prefix("from .").and_then(|it| it.split_once(" import ")) {
                    Some(("", names)) => names.split(", ").for_each(|it| imports.add(file, it, it)),
                    Some((other, names)) => imports.add(file, other, names),
                    None => {}
                }
            }
        }
        imports
    }

    /// Describes every import that lies on a cycle.
    pub fn on_cycles(&self) -> Vec<String> {
        let reachable: BTreeMap<_, _> = self.0.keys().map(|it| (it, self.reachable(it))).collect();
        let edges = self.edges();
        edges
            .filter(|(from, to, _)| reachable.get(to).is_some_and(|it| it.contains(from)))
            .map(|(from, to, names)| format!("{from} imports {names:?} from {to}"))
            .collect()
    }

    pub fn edges(&self) -> impl Iterator<Item = (&String, &String, &BTreeSet<String>)> {
        self.0.iter().flat_map(|(from, all)| all.iter().map(move |(to, names)| (from, to, names)))
    }

    fn add(&mut self, from: &str, to: &str, name: &str) {
        if from != to {
            let imported = self.0.entry(from.to_owned()).or_default();
            imported.entry(to.to_owned()).or_default().insert(name.to_owned());
        }
    }

    fn reachable<'a>(&'a self, start: &'a String) -> BTreeSet<&'a String> {
        let (mut seen, mut pending) = (BTreeSet::new(), vec![start]);
        while let Some(file) = pending.pop() {
            let imported = self.0.get(file).into_iter().flat_map(BTreeMap::keys);
            pending.extend(imported.filter(|other| seen.insert(*other)));
        }
        seen
    }
}
