#![no_main]

coterie_fuzz::target!("frames");
