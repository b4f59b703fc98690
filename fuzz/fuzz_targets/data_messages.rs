#![no_main]

coterie_fuzz::target!("data_messages");
