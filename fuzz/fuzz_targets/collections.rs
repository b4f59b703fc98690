#![no_main]

coterie_fuzz::target!("collections");
