//! Tests of URLs and credentials. None of them sends a network request.

use super::*;
use crate::backup::store::without_secrets;

fn access(endpoint: &str, secret: &str) -> Access {
    let (access_key_id, secret_access_key) = ("hunter2-id".to_owned(), secret.to_owned());
    let credentials = Credentials::Keys { access_key_id, secret_access_key, session_token: None };
    Access { endpoint: Some(endpoint.to_owned()), credentials, ..Access::default() }
}

#[test]
fn bad_urls_and_keys_are_refused_without_being_quoted() {
    const LOCAL: &str = "http://127.0.0.1:1";
    for (url, endpoint, secret, cause) in [
        ("/var/hunter2", LOCAL, "s", "must be file://"),
        ("file://relative/hunter2", LOCAL, "s", "must be file://"),
        ("file:hunter2", LOCAL, "s", "must be file://"),
        ("file:///", LOCAL, "s", "must be file://"),
        ("gs://hunter2", LOCAL, "s", "must be file://"),
        ("s3://id:hunter2@bucket/a", LOCAL, "s", "must not contain credentials"),
        ("s3://id:12/hunter2@bucket/a", LOCAL, "s", "must not contain credentials"),
        ("s3://id:hunter2/x@bucket/a", LOCAL, "s", "must be file://"),
        ("s3://bucket/a?key=hunter2", LOCAL, "s", "must not contain '?'"),
        ("s3://bucket/a//b", LOCAL, "s", "empty segment"),
        ("s3://bucket", "http://id:hunter2@127.0.0.1:1", "s", "must not contain credentials"),
        ("s3://bucket", "localhost:1", "s", "must be https://"),
        ("s3://bucket", LOCAL, "hunter2\r\n", "contains a space"),
    ] {
        let access = access(endpoint, secret);
        let text = format!("{} {access:?}", Archive::open(url, &access).unwrap_err());
        assert!(text.contains(cause) && !text.contains("hunter2"), "{url} {endpoint}: {text}");
    }
    let keyless = Access { credentials: Credentials::None, ..access(LOCAL, "") };
    assert!(Archive::open("s3://bucket", &keyless).unwrap_err().to_string().contains("needs credentials"));
    let archive = Archive::open("S3://bucket/a/", &access(LOCAL, "hunter2")).unwrap();
    assert_eq!(format!("{archive:?}"), "Archive(\"S3://bucket/a\")");
}

#[test]
fn an_error_of_s3_loses_the_signed_request() {
    let reply = "403: <?xml version=\"1.0\"?>\n<Error><Code>InvalidToken</Code><Message>Bad key hunter2\n</Message>\
                 <Token-0>of-a-role</Token-0></Error>";
    assert_eq!(without_secrets(reply, &["hunter2".to_owned()]), "403: InvalidToken: Bad key (redacted)\\n");
}

#[tokio::test]
async fn reading_creates_no_directory_and_the_first_claim_stays() {
    let sample = Sample::new().await;
    assert_eq!(sample.archive.claim(ArchiveId(8)).await.unwrap(), ArchiveId(7));
    let absent = Archive::open(&format!("{}/absent", sample.archive.url()), &Access::default()).unwrap();
    assert!(matches!(absent.catalog().await, Err(ArchiveError::NoArchive(_))));
    assert!(matches!(absent.verify(|_, _| {}).await, Err(ArchiveError::NoArchive(_))));
    assert!(!sample.dir.path().join("absent").exists());
}
