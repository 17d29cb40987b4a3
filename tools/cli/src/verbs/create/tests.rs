use clap::Parser;

use super::*;
use crate::goyaml;
use crate::resources::Catalog;

#[derive(Debug, Parser)]
struct Line {
    #[command(flatten)]
    create: Create,
}

/// `$ WORDS`, and what kubectl 1.33 prints for `create WORDS --dry-run=client -o yaml`; since 1.34
/// without `creationTimestamp: null`.
#[tokio::test]
async fn short_forms_make_what_kubectl_makes() {
    let session = Session {
        api: skiff_client::testing::FakeApi::new(),
        catalog: Catalog::builtin(),
        namespace: "default".into(),
        enforced: false,
    };
    let mut wrong = Vec::new();
    for case in include_str!("golden.txt").split("$ ").skip(1) {
        let (words, expected) = case.split_once('\n').expect("a command and its output");
        let line = Line::try_parse_from(std::iter::once("create").chain(words.split(' ')));
        let short = line.unwrap_or_else(|error| panic!("{words}: {error}")).create.short;
        let (mut object, _) = short.expect(words).object(&session).await.expect(words);
        complete(&mut object);
        let found = goyaml::text(&object);
        if found != expected {
            wrong.push(format!("create {words}\n{found}instead of\n{expected}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
