package l7

import (
	"bufio"
	"crypto/tls"
	"io"
	"net"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
)

const setsToken = "rules: {http: [{method: GET, " +
	"headerMatches: [{name: Authorization, value: token, mismatch: REPLACE}]}]}"

func toName(name, entry string) string {
	return "{toFQDNs: [{matchName: " + name + "}], toPorts: [" + port443 + entry + "}]}"
}

func TestSecondNameLeavesInspectionOn(t *testing.T) {
	in := newInspector(t)
	origin := in.https(reporter("origin"), "h2", "http/1.1")
	in.enforceRules(toName("api.example", toOrigin+setsToken), toName("www.example", ""))
	in.sendKeys()
	api := in.connect(true, in.trust("api.example"))
	want(t, "the token", send(t, api, getAPI).seen.Header.Get("Authorization"), "token")
	want(t, "POST", send(t, api, postAPI).StatusCode, 403)
	want(t, "a reused connection", send(t, api, getAPI, "Host: www.example").StatusCode, 421)
	want(t, "a name without a rule", send(t, api, getAPI, "Host: other.example").StatusCode, 403)

	got := send(t, clientOf(t, in.address, false, trusting(origin)), "POST https://www.example/ body")
	want(t, "the other name", got.seen.Body+got.seen.Header.Get("Authorization"), "body")
	for _, name := range []string{"", "other.example"} {
		_, err := in.handshake(&tls.Config{ServerName: name, InsecureSkipVerify: true})
		wantFailure(t, "the SNI "+name, err, "unrecognized name")
	}
}

func TestHostsAtOneAddressKeepTheirRules(t *testing.T) {
	for _, other := range []string{"", "rules: {http: [{method: POST}]}"} {
		bothVersions(t, func(t *testing.T, http2 bool) {
			in := newInspector(t)
			in.serve(reporter("origin"), nil)
			in.enforceRules(toName("www.example", other), toName("api.example", onlyGET))
			in.sendKeys()
			c := in.connect(http2, nil)
			want(t, "POST", send(t, c, "POST http://api.example/ body").StatusCode, 403)
			want(t, "POST to another spelling", send(t, c, "POST http://API.example.:443/ body").StatusCode, 403)
			want(t, "the other name", send(t, c, "POST http://www.example/ body").seen.Body, "body")
		})
	}
}

func TestOtherProtocolsAtAnInspectedAddress(t *testing.T) {
	t.Parallel()
	dial := func(in *inspector) net.Conn {
		conn, err := net.Dial("tcp", in.address)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { conn.Close() })
		conn.SetDeadline(time.Now().Add(time.Minute))
		return conn
	}
	in := newInspector(t)
	in.https(reporter("origin"))
	in.enforceRules(toName("api.example", toOrigin+onlyGET), toName("www.example", ""))
	in.sendKeys()

	// A client that waits until the proxy has connected is still inspected.
	late := dial(in)
	testenv.Eventually(t, "the proxy connects", func() bool { return in.dials.Load() > 0 })
	if err := tls.Client(late, in.trust("api.example")).Handshake(); err != nil {
		t.Errorf("a late handshake is not inspected: %v", err)
	}

	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	in.origin.Store(new(l.Addr().String()))
	go func() {
		for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
			io.WriteString(conn, "hello\n")
			defer conn.Close()
		}
	}()
	greeting := func(first string) string {
		conn := dial(in)
		io.WriteString(conn, first)
		line, _ := bufio.NewReader(conn).ReadString('\n')
		return line
	}
	want(t, "a server that speaks first", greeting(""), "hello\n")
	want(t, "a client that speaks first", greeting("SSH-2.0-test\r\n"), "hello\n")
	in.enforceRules(toName("api.example", onlyGET), toName("www.example", ""))
	const malformed = "\r\nDELETE / HTTP/1.1\r\nHost: api.example\r\n\r\n"
	want(t, "a malformed request under a plaintext rule", greeting(malformed), "")
}
