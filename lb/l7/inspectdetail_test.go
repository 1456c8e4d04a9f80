package l7

import (
	"bytes"
	"context"
	"strings"
	"testing"

	"causeway/internal/dev/testenv"
	"causeway/lb/routing/proxyrecord"
)

// detailSink passes on the reason, name and detail of each record that has a detail.
type detailSink chan string

func (detailSink) Flush(uint64) {}

func (s detailSink) Record(r *proxyrecord.Record) {
	if r.Detail != "" {
		s <- r.Local + "|" + string(r.Host) + "|" + r.Detail
	}
}

// details reads the proxy's records as the agent does.
func (in *inspector) details() detailSink {
	sink := make(detailSink, 100)
	done := make(chan struct{})
	ctx, cancel := context.WithCancel(in.t.Context())
	in.t.Cleanup(func() { cancel(); <-done })
	in.records.Enable(true)
	go func() {
		defer close(done)
		in.records.Send(ctx, func(frame []byte) error {
			proxyrecord.Read(bytes.NewReader(frame), sink)
			return nil
		})
	}()
	return sink
}

func TestRecordsExplainFailedInspection(t *testing.T) {
	bothVersions(t, func(t *testing.T, http2 bool) {
		in := newInspector(t)
		in.https(reporter("origin"), "h2", "http/1.1")
		in.pair("stranger", "api.example")
		in.secrets["token"] = map[string][]byte{"value": []byte("s3cret")}
		details := in.details()
		next := func(prefix, part string) {
			t.Helper()
			if got := testenv.Receive(t, prefix, details); !strings.HasPrefix(got, prefix) || !strings.Contains(got, part) ||
				strings.Contains(got, "s3cret") || strings.Contains(got, "guess") {
				t.Errorf("got %q, want %q and %q", got, prefix, part)
			}
		}
		const only, stranger = "serverNames: [api.example], ", "originatingTLS: {secret: {name: stranger}}, "

		in.enforce(only + stranger + anyMethod)
		in.handshake(in.trust("api.example"))
		next("origin certificate rejected|api.example|tls: ", "unknown authority")

		in.enforce(only + "originatingTLS: {secret: {name: none}}, " + anyMethod)
		in.handshake(in.trust("api.example"))
		next("TLS key unavailable|api.example|", "shop/none")

		in.enforce(stranger + anyMethod)
		send(t, in.connect(http2, nil), "GET http://api.example/")
		next("backend TLS failed|api.example|", "unknown authority")

		in.enforce(toOrigin + "rules: {http: [{headerMatches: [{name: X-Key, secret: {name: token}, mismatch: LOG}]}]}")
		client := in.connect(http2, in.trust("api.example"))
		send(t, client, getAPI, "X-Key: guess")
		next("|api.example|header ", "does not match its policy")

		delete(in.secrets, "origin-ca")
		in.sendKeys()
		send(t, client, getAPI)
		next("TLS key unavailable|api.example|", "shop/origin-ca")
	})
}
