//! A page that stays open in a browser, read through the browser's debugger: messages of JSON, each ended by a zero byte.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdout, Command, Stdio};

use serde_json::{Value, json};

/// Its browser ends when this is dropped.
pub struct Page {
    browser: Child,
    answers: BufReader<ChildStdout>,
    session: String,
}

impl Page {
    /// `browser` reads commands of `--remote-debugging-pipe` from its input, and has a time limit, so that no answer is awaited
    /// for ever.
    pub fn open(mut browser: Command, url: &str) -> Self {
        let mut browser = browser.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let answers = BufReader::new(browser.stdout.take().unwrap());
        let mut page = Self { browser, answers, session: String::new() };
        let target = page.call("Target.createTarget", &json!({ "url": url }));
        let session = page.call("Target.attachToTarget", &json!({ "targetId": target["targetId"], "flatten": true }));
        page.session = session["sessionId"].as_str().unwrap().to_owned();
        page
    }

    /// Whether the document has this text now.
    pub fn has(&mut self, text: &str) -> bool {
        let answer = self.call("Runtime.evaluate", &json!({ "expression": "document.documentElement.outerHTML" }));
        answer["result"]["value"].as_str().is_some_and(|document| document.contains(text))
    }

    /// The result, null if the call failed, as it may while the page loads.
    fn call(&mut self, method: &str, params: &Value) -> Value {
        let call = json!({ "id": 1, "sessionId": self.session, "method": method, "params": params });
        write!(self.browser.stdin.as_mut().unwrap(), "{call}\0").unwrap();
        loop {
            let mut message = Vec::new();
            self.answers.read_until(0, &mut message).unwrap();
            assert_eq!(message.pop(), Some(0), "the browser ended before it answered {method}");
            let mut message: Value = serde_json::from_slice(&message).unwrap();
            // The others are events.
            if message["id"] == 1 {
                return message["result"].take();
            }
        }
    }
}

impl Drop for Page {
    fn drop(&mut self) {
        // This closes its input, at which it ends.
        let _ = self.browser.wait();
    }
}
