//! The order of keys that a range sorts. etcd leaves those that are equal to the sort in any order if there
//! are more than twelve. So equal ones are put in the order of their names before two answers are compared.

use serde_json::{Value, json};

/// Up to so many keys, etcd keeps the order of equal ones.
const KEPT: u64 = 12;

/// Puts the keys of a range's answer in an order that both servers share, also within transactions.
pub fn settle(request: &Value, answer: &mut Value) {
    for (request, answer) in inner(request, answer) {
        settle(request, answer);
    }
    let field = match request["sort_target"].as_i64() {
        Some(1) => "version",
        Some(2) => "create_revision",
        Some(3) => "mod_revision",
        Some(4) => "value",
        _ => return,
    };
    let count = answer["count"]
        .as_str()
        .and_then(|count| count.parse::<u64>().ok());
    let is_cut = answer["more"] == json!(true) && count.is_some_and(|count| count > KEPT);
    let Some(keys) = answer.get_mut("kvs").and_then(Value::as_array_mut) else {
        return;
    };
    keys.chunk_by_mut(|a, b| a[field] == b[field])
        .for_each(|equal| equal.sort_by_key(Value::to_string));
    // Which of the last equal ones are within the limit is open, too.
    if let Some(last) = keys.last().filter(|_| is_cut).map(|last| last[field].clone()) {
        let within = keys.iter_mut().filter(|key| key[field] == last);
        within.for_each(|key| *key = json!({field: last}));
    }
}

/// The operations of a transaction that ran, with their answers.
fn inner<'a>(request: &'a Value, answer: &'a mut Value) -> Vec<(&'a Value, &'a mut Value)> {
    let branch = match answer["succeeded"] == json!(true) {
        true => "success",
        false => "failure",
    };
    let operations = request[branch].as_array().into_iter().flatten();
    let answers = answer.get_mut("responses").and_then(Value::as_array_mut);
    let pairs = operations.zip(answers.into_iter().flatten());
    let of_kind = |(operation, answer): (&'a Value, &'a mut Value)| {
        ["range", "txn"]
            .iter()
            .find_map(|kind| {
                let request = operation.get(format!("request_{kind}"))?;
                answer.get(format!("response_{kind}"))?;
                Some((request, format!("response_{kind}")))
            })
            .map(|(request, name)| (request, &mut answer[name]))
    };
    pairs.filter_map(of_kind).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_keys_have_one_order() {
        let key = |name: &str, version: &str| json!({"key": name, "version": version});
        let range = json!({"sort_target": 1});
        let request = json!({"success": [{"request_put": {}}, {"request_range": range}]});
        let answer = |keys: Value| {
            let range = json!({"kvs": keys, "count": "20", "more": true});
            let mut answer =
                json!({"succeeded": true, "responses": [{"response_put": {}}, {"response_range": range}]});
            settle(&request, &mut answer);
            answer
        };
        let first = answer(json!([key("a", "1"), key("b", "1"), key("c", "2")]));
        assert_eq!(
            first,
            answer(json!([key("b", "1"), key("a", "1"), key("d", "2")]))
        );
        assert_ne!(
            first,
            answer(json!([key("b", "1"), key("x", "1"), key("d", "2")]))
        );
        assert_ne!(
            first,
            answer(json!([key("c", "2"), key("a", "1"), key("b", "1")]))
        );
    }
}
