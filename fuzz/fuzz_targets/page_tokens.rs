#![no_main]

coterie_fuzz::target!("page_tokens");
