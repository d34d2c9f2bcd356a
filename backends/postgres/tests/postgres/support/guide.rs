//! The commands of the PostgreSQL guides.

const GUIDES: [&str; 3] = [
    concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/postgres.md"),
    concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/postgres-operations.md"),
    concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/recovery.md"),
];

/// All code blocks between a heading and the next.
pub(crate) fn guide<const N: usize>(heading: &str) -> [String; N] {
    let guide = GUIDES.map(|path| std::fs::read_to_string(path).unwrap()).concat();
    let (_, rest) = guide.split_once(&format!("# {heading}\n")).unwrap();
    let section = rest.split("\n##").next().unwrap();
    let blocks = section.split("```").skip(1).step_by(2);
    let without_language = |block: &str| block.split_once('\n').unwrap().1.to_owned();
    blocks.map(without_language).collect::<Vec<_>>().try_into().unwrap()
}
