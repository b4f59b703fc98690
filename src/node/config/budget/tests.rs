use super::*;

const MIB: u64 = 1 << 20;
const MEMORY_LIMITS_MIB: [u64; 14] =
    [128, 150, 171, 256, 300, 512, 600, 683, 768, 1024, 1500, 2048, 8192, 1 << 20];
const CPUS: [usize; 12] = [1, 2, 3, 4, 6, 8, 16, 24, 48, 64, 128, 256];

fn machine(memory_mib: u64, cpus: usize, open_files: usize) -> Machine {
    Machine { memory: Available::Cgroup(memory_mib * MIB), cpus, open_files }
}

/// Settings as `machine` would load them: automatic caches follow its memory, not this host's.
fn settings(machine: Machine, budget: Option<u64>) -> Config {
    static DEFAULT: std::sync::LazyLock<Config> =
        std::sync::LazyLock::new(|| Config::from_text("node.name = \"node-0\"", "test").unwrap());
    let mut settings = DEFAULT.clone();
    settings.memory = Memory { budget, ..Memory::default() };
    let shares = Shares::of(settings.memory.bytes_within(machine.memory));
    (settings.storage.cache, settings.storage.record_cache) =
        (shares.block_cache, shares.record_cache);
    settings
}

fn machines() -> impl Iterator<Item = Machine> {
    MEMORY_LIMITS_MIB.into_iter().flat_map(|mib| CPUS.map(|cpus| machine(mib, cpus, 1 << 20)))
}

#[test]
fn the_automatic_budget_is_a_quarter_of_the_machine_or_most_of_a_cgroup() {
    let budgets = |kind: fn(u64) -> Available| {
        [64, 256, 1024, 65_536].map(|mib| Memory::default().bytes_within(kind(mib * MIB)) / MIB)
    };
    assert_eq!(budgets(Available::Machine), [128, 128, 256, 16_384]);
    assert_eq!(budgets(Available::Cgroup), [128, 192, 768, 49_152]);
    assert_eq!(Memory::default().bytes_within(Available::Unknown), 512 * MIB);
}

#[test]
fn nodes_on_one_machine_divide_only_the_automatic_budget() {
    let budget = |budget, nodes, local_nodes| {
        Memory { budget, nodes, local_nodes }.bytes_within(Available::Machine(24_576 * MIB)) / MIB
    };
    assert_eq!([budget(None, 0, 3), budget(None, 1, 3), budget(None, 6, 1)], [2048, 6144, 1024]);
    assert_eq!(budget(None, 100, 1), 128);
    assert_eq!(budget(Some(4096 * MIB), 6, 3), 4096);
}

#[test]
fn the_record_cache_gets_most_of_a_large_budget_and_some_of_any() {
    for mib in (128..4096).chain([6144, 1 << 18, 1 << 40]) {
        let shares = Shares::of(mib * MIB);
        let least = if mib >= 1536 { mib / 2 } else { mib / 25 };
        assert!(shares.record_cache >= least * MIB && shares.total() < mib * MIB, "{shares:?}");
    }
}

#[test]
fn an_automatic_record_cache_makes_way_for_a_configured_block_cache() {
    let machine = machine(4096, 2, 1 << 20);
    let mut settings = settings(machine, None);
    settings.storage.cache = 1024 * MIB;
    let memory = Budget::on(machine, &settings).memory;
    assert_eq!(memory.block_cache, 1024 * MIB);
    assert!(memory.total() <= settings.memory.bytes_within(machine.memory), "{memory:?}");
}

#[test]
fn memory_and_threads_fit_the_budget_on_every_machine() {
    for machine in machines() {
        let given = MEMORY_LIMITS_MIB.map(|mib| Some(mib * MIB));
        for given in given.into_iter().chain([None]) {
            let settings = settings(machine, given);
            let budget @ Budget { memory, threads, .. } = Budget::on(machine, &settings);
            let bytes = settings.memory.bytes_within(machine.memory);
            let case = format!("{machine:?}, {given:?}: {budget:?}");
            assert!(memory.total() <= bytes && Some(bytes) <= machine.memory.bytes(), "{case}");
            assert_eq!(memory.block_cache, settings.storage.cache, "{case}");

            let each = memory.commit_queue_each(threads.workers);
            assert!(each >= 8 * MIB, "{case}");
            assert!(each * threads.workers as u64 <= memory.commit_queue, "{case}");
            assert!(each * threads.workers as u64 >= 3 * memory.write_window(), "{case}");
            assert!(
                threads.requests <= machine.cpus && threads.workers.is_power_of_two(),
                "{case}"
            );
        }
    }
}

#[test]
fn configured_caches_are_kept_as_far_as_they_fit_the_limit() {
    for machine in machines() {
        for (cache, record_cache) in
            [(0, 0), (MIB, 900 * MIB), (4096 * MIB, 0), (u64::MAX, u64::MAX)]
        {
            let mut settings = settings(machine, None);
            let automatic = Budget::on(machine, &settings).memory;
            (settings.storage.cache, settings.storage.record_cache) = (cache, record_cache);
            let memory = Budget::on(machine, &settings).memory;
            let (limit, case) =
                (machine.memory.bytes().unwrap(), format!("{machine:?}: {memory:?}"));
            assert!(memory.total() <= limit, "{case}");
            let is_kept = (memory.block_cache, memory.record_cache) == (cache, record_cache);
            assert!(is_kept || memory.total() > limit - MIB, "{case}");
            assert_eq!(memory.memtables, automatic.memtables, "{case}");
        }
    }
}

#[test]
fn configured_threads_are_kept_and_share_one_commit_queue() {
    let machine = machine(1024, 2, 1 << 20);
    for (configured, workers) in [(1, 1), (3, 4), (64, 8), (256, 8)] {
        let mut settings = settings(machine, None);
        settings.runtime.threads = configured;
        let Budget { memory, threads, .. } = Budget::on(machine, &settings);
        assert_eq!((threads.requests, threads.workers), (configured, workers));
        assert_eq!(memory.commit_queue_each(workers) * workers as u64, 64 * MIB);
        assert!(memory.total() <= 1024 * MIB);
    }
}

#[test]
fn open_files_fit_every_accepted_limit() {
    let limits = (0..3000).chain([4096, 10_240, 16_384, 65_536, 1 << 20, 1 << 30, usize::MAX]);
    for limit in limits {
        for nodes in [1, 3, 5, 6, 12, 40, 100, 500] {
            if files::check(limit, nodes).is_err() {
                assert!(limit < 128 || limit < 108 + 4 * nodes);
                continue;
            }
            for (memory_mib, cpus) in [(128, 1), (1024, 2), (1 << 20, 256)] {
                let shares = Shares::of(memory_mib * MIB);
                let threads = Threads::of(0, machine(memory_mib, cpus, limit), &shares);
                let files = Files::of(limit, nodes, &threads);
                let Files { reserved, tables, clients, admin, peers, handshakes, queries, .. } =
                    files;
                let sum = reserved + tables + clients + admin + 2 * peers + queries;
                assert!(sum <= limit, "{limit}, {nodes}: {files:?}");
                let both = files.with_redis(limit);
                assert!(sum - clients + both.clients + both.redis <= limit, "{limit}: {both:?}");
                assert!(peers >= nodes + handshakes, "{limit}, {nodes}: {files:?}");
                assert!(tables >= 10 && clients >= 12, "{limit}, {nodes}: {files:?}");
            }
        }
    }
}

#[test]
fn the_manual_shows_the_actual_shares() {
    let manual = include_str!("../../../../docs/configuration.md");
    let mut rows = Vec::new();
    let mut parts = [
        "| Memtables |",
        "| Block cache |",
        "| Record cache |",
        "anti-entropy) |",
        "| Queue to the disk |",
        "| All peer connections |",
        "request-pool) |",
    ]
    .map(str::to_owned);
    for (name, mib) in [("128 MiB", 128), ("512 MiB", 512), ("2 GiB", 2048), ("8 GiB", 8192)] {
        let machine = machine(1 << 20, 256, 1 << 20);
        let Budget { memory, threads, .. } =
            Budget::on(machine, &settings(machine, Some(mib * MIB)));
        let Shares { memtables, block_cache, record_cache, commit_queue, peers, .. } = memory;
        let (recent_keys, pool) = (memory.recent_keys, memory.request_pool(0) as u64);
        let sizes = [memtables, block_cache, record_cache, recent_keys, commit_queue, peers, pool];
        for (row, bytes) in parts.iter_mut().zip(sizes) {
            *row = format!("{row} {} MiB |", bytes / MIB);
        }
        let Threads { requests, workers, readers, scanners } = threads;
        rows.push(format!("| {name} | {requests} | {workers} | {readers} | {scanners} |"));
    }
    for limit in [256, 1024, 4096, 16_384] {
        let machine = machine(1024, 2, limit);
        let Files { tables, clients, admin, peers, .. } =
            Budget::on(machine, &settings(machine, None)).files;
        rows.push(format!("| {limit} | {clients} | {admin} | {peers} | {tables} |"));
    }
    rows.extend(parts);
    rows.retain(|row| !manual.contains(row));
    assert!(rows.is_empty(), "not in docs/configuration.md:\n{}", rows.join("\n"));
}
