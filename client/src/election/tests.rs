use super::*;
use crate::testing::FakeApi;

struct Standing {
    leads: watch::Receiver<bool>,
    resign: CancellationToken,
}

fn stands(api: &Arc<FakeApi>, identity: &str) -> Standing {
    let (tell, leads) = watch::channel(false);
    let resign = CancellationToken::new();
    let config = Config::new("kube-scheduler", identity);
    tokio::spawn(stand(api.clone(), config, tell, resign.clone()));
    Standing { leads, resign }
}

fn spec(api: &FakeApi, field: &str) -> Value {
    api.value(&resource::LEASES, "kube-system", "kube-scheduler")["spec"][field].clone()
}

async fn until(leads: &mut watch::Receiver<bool>, wanted: bool) -> Duration {
    let begin = Instant::now();
    leads.wait_for(|leads| *leads == wanted).await.expect("still stands");
    begin.elapsed()
}

#[tokio::test(start_paused = true)]
async fn one_leads_and_who_resigns_is_replaced_at_once() {
    let api = FakeApi::new();
    let mut one = stands(&api, "one");
    until(&mut one.leads, true).await;
    let mut two = stands(&api, "two");
    sleep(Duration::from_secs(120)).await;
    assert!(*one.leads.borrow() && !*two.leads.borrow());
    assert_eq!(spec(&api, "holderIdentity"), "one");
    one.resign.cancel();
    assert!(until(&mut two.leads, true).await < Duration::from_secs(2));
    assert_eq!(
        (spec(&api, "holderIdentity"), spec(&api, "leaseTransitions")),
        (json!("two"), json!(1))
    );
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_cannot_renew_steps_down_before_the_next_one_leads() {
    let api = FakeApi::new();
    let mut one = stands(&api, "one");
    until(&mut one.leads, true).await;
    api.fail("update", &resource::LEASES, 6, Status::unavailable("cut off"));
    let stopped = until(&mut one.leads, false).await;
    assert!(stopped <= Duration::from_secs(12), "{stopped:?}");
    // It takes the Lease again, which is still its own.
    until(&mut one.leads, true).await;
    // A silent one: nobody renews, nobody gives it back.
    api.edit(&Target::one(&resource::LEASES, "kube-system", "kube-scheduler"), |lease| {
        lease["spec"]["holderIdentity"] = json!("gone");
    });
    until(&mut one.leads, false).await;
    let waited = until(&mut one.leads, true).await;
    assert!((12..=16).contains(&waited.as_secs()), "{waited:?}");
}

#[test]
fn times_that_do_not_fit_together_are_told() {
    let mut config = Config::new("a", "b");
    assert_eq!(config.validate(), Ok(()));
    (config.renew_deadline, config.retry_period) = (config.lease_duration, config.lease_duration);
    assert_eq!(config.validate().expect_err("faults").len(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_was_paused_starts_a_new_term() {
    let (tell, mut terms) = watch::channel(None);
    let config = Config::new("kube-scheduler", "one");
    tokio::spawn(stand_for_terms(FakeApi::new(), config, tell, CancellationToken::new()));
    let first = terms.wait_for(Option::is_some).await.expect("stands").clone().expect("a term");
    assert_eq!(Holder::parse("kube-system/kube-scheduler/0/one"), Some(first.holder.clone()));
    sleep(Duration::from_secs(60)).await;
    assert!(!first.term.is_over());
    // The clock jumps while no task runs.
    tokio::time::advance(Duration::from_secs(60)).await;
    assert!(first.term.is_over());
    let is_running = |term: &Option<LeaseTerm>| term.as_ref().is_some_and(|t| !t.term.is_over());
    terms.wait_for(is_running).await.expect("stands");
}
