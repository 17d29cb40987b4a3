//! Compiles rules about Ethernet frames to classic BPF. Pure.
//!
//! Source: linux/filter.h and the kernel's Documentation/networking/filter.rst.

use libc::{
    BPF_ABS, BPF_B, BPF_H, BPF_JEQ, BPF_JGE, BPF_JMP, BPF_K, BPF_LD, BPF_LEN, BPF_RET, BPF_W,
    SKF_AD_OFF, SKF_AD_VLAN_TAG_PRESENT,
};

/// TC_ACT_UNSPEC: the link's other filters see the frame too.
const PASS: u32 = u32::MAX;
/// TC_ACT_SHOT.
const DROP: u32 = 2;
/// TC_ACT_STOLEN: the kernel frees the frame, and does not count it as dropped.
const DISCARD: u32 = 4;

/// A `struct sock_filter`.
type Instruction = [u8; 8];

#[derive(Clone, Debug)]
pub enum Match {
    /// The frame has these bytes at this offset.
    Bytes(u32, Vec<u8>),
    /// The byte at this offset has at least this value.
    AtLeast(u32, u8),
    /// The kernel has already taken the outer VLAN tag out of the frame's bytes.
    Tagged,
}

/// The first rule whose matches all hold decides. A frame that no rule matches is dropped.
#[derive(Clone, Debug)]
pub enum Rule {
    Pass(Vec<Match>),
    Drop(Vec<Match>),
    /// Like `Drop`, without counting the frame. It is for those that every kernel or bridge sends.
    Discard(Vec<Match>),
}

/// Loads a value, and skips to the next rule unless the comparison holds.
struct Test {
    load: (u32, u32),
    compare: (u32, u32),
}

impl Match {
    /// How long a frame must be for this match.
    fn end(&self) -> u32 {
        match self {
            Match::Bytes(offset, bytes) => offset + bytes.len() as u32,
            Match::AtLeast(offset, _) => offset + 1,
            Match::Tagged => 0,
        }
    }

    fn tests(&self) -> Vec<Test> {
        match self {
            Match::Bytes(offset, bytes) => {
                let (size, width) = match bytes.len() {
                    length if length % 4 == 0 => (BPF_W, 4),
                    length if length % 2 == 0 => (BPF_H, 2),
                    _ => (BPF_B, 1),
                };
                let test = |(at, part): (u32, &[u8])| {
                    let value = part.iter().fold(0, |value, byte| value << 8 | u32::from(*byte));
                    Test { load: (size | BPF_ABS, at), compare: (BPF_JEQ, value) }
                };
                (*offset..).step_by(width).zip(bytes.chunks(width)).map(test).collect()
            }
            Match::AtLeast(offset, value) => {
                vec![Test { load: (BPF_B | BPF_ABS, *offset), compare: (BPF_JGE, (*value).into()) }]
            }
            Match::Tagged => {
                let field = (SKF_AD_OFF + SKF_AD_VLAN_TAG_PRESENT) as u32;
                vec![Test { load: (BPF_W | BPF_ABS, field), compare: (BPF_JGE, 1) }]
            }
        }
    }
}

pub fn compile(rules: &[Rule]) -> Vec<Instruction> {
    let mut program = Vec::new();
    for rule in rules {
        let (matches, action) = match rule {
            Rule::Pass(matches) => (matches, PASS),
            Rule::Drop(matches) => (matches, DROP),
            Rule::Discard(matches) => (matches, DISCARD),
        };
        // A load beyond the end of the frame would end the program with 0, which accepts the frame.
        let length = matches.iter().map(Match::end).max().unwrap_or(0);
        let mut tests = vec![Test { load: (BPF_W | BPF_LEN, 0), compare: (BPF_JGE, length) }];
        tests.extend(matches.iter().flat_map(Match::tests));
        for (index, Test { load, compare }) in tests.iter().enumerate() {
            let to_next_rule = 2 * (tests.len() - index) - 1;
            program.push(instruction(BPF_LD | load.0, 0, load.1));
            program.push(instruction(BPF_JMP | compare.0 | BPF_K, to_next_rule as u8, compare.1));
        }
        program.push(instruction(BPF_RET | BPF_K, 0, action));
    }
    program.push(instruction(BPF_RET | BPF_K, 0, DROP));
    program
}

fn instruction(code: u32, skip_if_false: u8, operand: u32) -> Instruction {
    let ([a, b], [c, d, e, f]) = ((code as u16).to_ne_bytes(), operand.to_ne_bytes());
    [a, b, 0, skip_if_false, c, d, e, f]
}
