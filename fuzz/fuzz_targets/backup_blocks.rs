#![no_main]

coterie_fuzz::target!("backup_blocks");
