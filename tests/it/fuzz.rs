//! Runs the fuzz targets on their seeds and on random mutations. `tests/acceptance fuzz` adds coverage guidance.

use std::fs;
use std::path::Path;

use proptest::prelude::*;
use proptest::sample::Index;
use proptest::test_runner::{Config, TestRunner};
use tidings_testkit::fuzz;

#[derive(Clone, Debug)]
enum Mutation {
    Set(Index, u8),
    Insert(Index, Vec<u8>),
    Remove(Index, usize),
    /// Copies a range of the input to another position.
    Repeat(Index, Index, usize),
    Cut(Index),
}

fn mutation() -> impl Strategy<Value = Mutation> {
    let at = any::<Index>;
    prop_oneof![
        4 => (at(), any::<u8>()).prop_map(|(at, byte)| Mutation::Set(at, byte)),
        2 => (at(), prop::collection::vec(any::<u8>(), 1..9)).prop_map(|(at, bytes)| Mutation::Insert(at, bytes)),
        2 => (at(), 1..9usize).prop_map(|(at, length)| Mutation::Remove(at, length)),
        2 => (at(), at(), 1..65usize).prop_map(|(from, to, length)| Mutation::Repeat(from, to, length)),
        1 => at().prop_map(Mutation::Cut),
    ]
}

impl Mutation {
    fn apply(&self, input: &mut Vec<u8>) {
        let bytes = input.len();
        let end = |at: usize, length: usize| (at + length).min(bytes);
        // The end of the input is a valid position too.
        let place = |at: &Index| at.index(bytes + 1);
        match self {
            Self::Set(at, byte) => {
                let at = place(at);
                input.splice(at..end(at, 1), [*byte]);
            }
            Self::Insert(at, new) => {
                let at = place(at);
                input.splice(at..at, new.iter().copied());
            }
            Self::Remove(at, length) => {
                let at = place(at);
                input.drain(at..end(at, *length));
            }
            Self::Repeat(from, to, length) => {
                let from = place(from);
                let to = place(to);
                let part = input[from..end(from, *length)].to_vec();
                input.splice(to..to, part);
            }
            Self::Cut(at) => input.truncate(place(at)),
        }
    }
}

#[test]
#[ignore = "slow"]
fn parsers_survive_mutated_seeds() {
    for (name, parse) in fuzz::TARGETS {
        let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz/seeds").join(name);
        let seeds = fs::read_dir(directory).unwrap().map(|seed| fs::read(seed.unwrap().path()).unwrap());
        let seeds: Vec<Vec<u8>> = seeds.collect();
        assert!(!seeds.is_empty(), "{name} has no seeds");
        for seed in seeds.iter() {
            parse(seed);
        }

        let inputs = (prop::sample::select(seeds), prop::collection::vec(mutation(), 1..6));
        let mut runner = TestRunner::new(Config { cases: 10_000, failure_persistence: None, ..Config::default() });
        let outcome = runner.run(&inputs, |(mut input, mutations)| {
            for mutation in mutations.iter() {
                mutation.apply(&mut input);
            }
            parse(&input);
            Ok(())
        });
        outcome.unwrap_or_else(|error| panic!("{name}: {error}"));
    }
}
