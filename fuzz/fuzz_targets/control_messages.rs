#![no_main]

coterie_fuzz::target!("control_messages");
