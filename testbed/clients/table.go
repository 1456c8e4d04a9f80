package main

import (
	"slices"
	"time"

	"causeway/lb"
)

// row is one client behavior. It runs with every pair of its clients and servers.
type row struct {
	name    string
	ask     string   // the clients' arguments: see request
	clients []string // of clients, in programs.go
	servers []string // of servers, with their arguments
	route   route    // to the servers
	app     lb.AppProtocol
	// everyField also compares hop-by-hop headers.
	everyField bool
	// always includes the row in "go test", with the Go programs and curl.
	always bool
	// slow lines run alone.
	slow bool
	// differs documents the expected differences, if any.
	differs *differs
}

// differs is a line of "What differs through the proxy" in docs/use/l7.md. Rows with the same texts are one line there, and another row may have its texts.
type differs struct {
	what            string // if the row's name doesn't say it
	direct, proxied string
	// seen has patterns for the properties that may differ, and the prefixes of their
	// direct and proxied values. "*" matches anything.
	seen map[string][2]string
}

var (
	speakHTTP1 = []string{"go", "curl", "fetch", "node", "http.client", "requests", "java-1.1", "nginx-1.1"}
	speakHTTP2 = []string{"go-h2", "x-h2", "curl-h2", "node-h2"}
	some1      = []string{"go", "curl", "node", "requests"}
	some2      = []string{"go-h2", "curl-h2", "node-h2"}
	grpcGo     = []string{"grpc-go"}
	quietGRPC  = []string{"grpc-go quiet"}
)

// table lists all rows.
var table = slices.Concat(bodies, leaving, answers, connections, calls, oddRequests(), oddResponses(), translated(), longer)

// everyone pairs each client with all servers of its protocol.
func everyone(name, ask string) []row {
	return []row{
		{always: true, name: name, ask: ask, clients: speakHTTP1, servers: []string{"go", "http", "python"}},
		{always: true, name: name, ask: ask, clients: speakHTTP2, servers: []string{"go", "http2"}},
	}
}

// eachProtocol uses one server per protocol.
func eachProtocol(name, ask string) []row {
	return []row{
		{name: name, ask: ask, clients: speakHTTP1, servers: []string{"http"}},
		{name: name, ask: ask, clients: speakHTTP2, servers: []string{"go"}},
	}
}

// most is for behavior that rarely depends on the client.
func most(name, ask string) []row {
	return []row{
		{name: name, ask: ask, clients: some1, servers: []string{"http"}},
		{name: name, ask: ask, clients: some2, servers: []string{"go"}},
	}
}

// far puts the server 50 ms away.
func far(name, ask string) []row {
	rows := most(name, ask)
	for i := range rows {
		rows[i].route.away = 50 * time.Millisecond
	}
	return rows
}

var bodies = slices.Concat(
	everyone("a small answer", "GET /give/13"),
	eachProtocol("a large answer", "GET /give/5000000"),
	eachProtocol("a large upload", "POST /take size=5000000"),
	most("an answer of unknown length", "GET /stream/300000"),
	most("an upload of unknown length", "POST /take size=300000 chunked"),
	most("bodies in both directions at once", "POST /echo size=3000000"),
	far("a large upload over 50 ms", "POST /take size=1000000"),
	far("a large answer over 50 ms", "GET /give/1000000"),
	[]row{
		{always: true, name: "an early answer to a large upload", ask: "POST /early/413 size=5000000", clients: speakHTTP1, servers: []string{"http"}},
		// Python's http.client usually fails before it reads this response from Go's
		// server. Through the proxy, it reads it.
		{always: true, name: "an early answer to a large upload", ask: "POST /early/413 size=5000000", clients: []string{"go", "curl", "fetch", "node", "requests", "java-1.1", "nginx-1.1"}, servers: []string{"go"}},
		// Whether curl reads such an HTTP/2 response before it fails is a race, even
		// without a proxy.
		{always: true, name: "an early answer to a large upload", ask: "POST /early/401 size=5000000", clients: []string{"go-h2", "x-h2", "node-h2"}, servers: []string{"go", "http2"}},
		{name: "an upload that is too large for nginx", ask: "POST /take size=5000000", clients: speakHTTP1, servers: []string{"nginx"}},
		{name: "an upload that is too large for nginx", ask: "POST /take size=5000000", clients: []string{"go-h2", "x-h2", "node-h2"}, servers: []string{"nginx-h2"}},
		{name: "many uploads that are answered early", ask: "POST /early/429 size=1000000 times=400 parallel=100", clients: []string{"go-h2", "x-h2"}, servers: []string{"go"}},
		{always: true, name: "100-continue", ask: "POST /take size=100000 field=Expect:100-continue", clients: []string{"go", "curl", "node"}, servers: []string{"go", "http", "python"}},
		{name: "a refusal instead of 100-continue", ask: "POST /early/401 size=100000 field=Expect:100-continue", clients: []string{"go", "curl"}, servers: []string{"go"}},
	},
)

var leaving = slices.Concat(
	everyone("the client leaves while it waits", "GET /slow/20000 leave"),
	most("the client leaves a stream of events", "GET /events/200/100 read=12"),
	most("the client leaves a large answer", "GET /give/50000000 read=100000"),
)

var answers = slices.Concat(
	most("a stream of events", "GET /events/5/50"),
	most("trailers", "GET /trailers"),
	most("no content", "GET /status/204"),
	most("not modified", "GET /status/304"),
	most("an error", "GET /status/500"),
	most("HEAD", "HEAD /give/1000"),
	most("DELETE", "DELETE /status/200"),
	most("OPTIONS", "OPTIONS /status/200"),
	most("a query", "GET /status/200?a=b&c=%20%C3%A4;d"),
	most("fields of a request", "GET /status/200 field=X-Mixed-Case:a field=Accept-Language:de,en;q=0.5 field=Authorization:Basic~eDp5 field=X-Empty:"),
	[]row{
		{name: "early hints", ask: "GET /hints", clients: []string{"go", "node", "http.client", "go-h2", "node-h2"}, servers: []string{"go"}},
		{always: true, name: "trailers of a request", ask: "POST /take size=1000 chunked trailer=X-Sum:1", clients: []string{"go", "go-h2", "node"}, servers: []string{"go"}},
		{name: "letters beyond ASCII in a query", ask: "GET /status/200?q=ä", clients: []string{"curl"}, servers: []string{"go", "python", "nginx"}},
		{always: true, name: "a WebSocket", ask: "WS /ws size=100000", clients: []string{"go"}, servers: []string{"go"}},
		{always: true, name: "what the server knows of the client", ask: "GET /status/200 from=127.0.0.9", clients: []string{"curl"}, servers: []string{"go"}, everyField: true,
			differs: &differs{"the client's address", "is the connection's source address", "is in `X-Forwarded-For`, and `X-Forwarded-Proto` is `http`", map[string][2]string{
				"server's peer": {"127.0.0.9", "127.0.0.1"}, "server's field X-Forwarded-For": {"", "127.0.0.9"}, "server's field X-Forwarded-Proto": {"", "http"}}}},
	},
)

// notNginx are the clients that observe failures directly.
var notNginx = slices.DeleteFunc(slices.Concat(speakHTTP1, speakHTTP2), func(c string) bool { return c == "nginx-1.1" })

// instead documents that a proxy response replaces an error.
func instead(status string) map[string][2]string {
	return map[string][2]string{"status": {"*", status}, "error": {"*", ""}, "body": {"", "*"}, "field *": {"", "*"}}
}

// repeated is a request that three servers got.
var repeated = map[string][2]string{"status": {"*", "502"}, "error": {"*", ""}, "body": {"", "*"}, "field *": {"", "*"},
	"requests at servers": {"1", "3"}, "server's *": {"*", "*"}}

var connections = []row{
	{name: "requests on a connection that is kept", ask: "POST /take size=10 times=50", clients: []string{"go", "node", "fetch", "http.client", "requests", "java-1.1", "nginx-1.1"}, servers: []string{"http", "python"}},
	{always: true, name: "a server that is replaced again and again", ask: "POST /drain times=50", clients: []string{"go", "node", "fetch", "http.client", "requests", "java-1.1", "go-h2"}, servers: []string{"go"}},
	{name: "a server that closes after 1 s", ask: "POST /take size=2 times=120 parallel=40 pause=1990ms", clients: []string{"fetch"}, servers: []string{"http keepAliveTimeout=1000"}, route: route{away: 50 * time.Millisecond}},
	{always: true, name: "a server that refuses connections", ask: "GET /", clients: notNginx, servers: []string{"none"},
		differs: &differs{"", "the client's connection is refused", "the response is 503; gRPC reports `Unavailable` either way", instead("503")}},
	{always: true, name: "a server that breaks off before it answers", ask: "POST /cut size=10", clients: notNginx, servers: []string{"go"},
		differs: &differs{"a server that disconnects before responding", "the client's connection breaks", "the response is 502, and the connection stays open", instead("502")}},
	{always: true, name: "a POST that one of three servers breaks off", ask: "POST /cut size=10", clients: []string{"go", "go-h2"}, servers: []string{"go backends=3"},
		differs: &differs{seen: instead("502")}}, // and it is executed once both times
	{name: "a GET that one of three servers breaks off", ask: "GET /cut", clients: []string{"curl", "go-h2"}, servers: []string{"go backends=3"},
		differs: &differs{"a GET that one of three servers drops", "fails", "is retried on the others, as are PUT, DELETE, HEAD and OPTIONS", repeated}},
	{always: true, name: "a server that breaks off while it answers", ask: "GET /half", clients: []string{"go", "curl", "fetch", "node", "http.client", "java-1.1", "go-h2", "x-h2", "node-h2"}, servers: []string{"go"}},
	{name: "requests at once to nginx, which ends connections after 1000", ask: "GET /give/13 times=3000 parallel=20", clients: []string{"go-h2"}, servers: []string{"nginx-h2"}},
	{name: "an answer that pauses for long", ask: "GET /events/2/3000", clients: []string{"curl"}, servers: []string{"go"}},
}

var calls = []row{
	{always: true, name: "a call", ask: "CALL Say/hello field=who:me", clients: grpcGo, servers: grpcGo},
	{name: "a large call", ask: "CALL Say size=5000000", clients: grpcGo, servers: grpcGo},
	{name: "a call that fails", ask: "CALL Say/error/9/100", clients: grpcGo, servers: grpcGo},
	{name: "a call that fails with UNAVAILABLE", ask: "CALL Say/error/14/100", clients: grpcGo, servers: grpcGo},
	{always: true, name: "a call that fails with a long text", ask: "CALL Say/error/3/100000", clients: grpcGo, servers: grpcGo},
	{always: true, name: "calls beside one that fails with a long text", ask: "beside", clients: grpcGo, servers: quietGRPC},
	{always: true, name: "a call that is cancelled", ask: "CALL Say/slow/20000 leave", clients: grpcGo, servers: grpcGo},
	{always: true, name: "a call that is late", ask: "CALL Say/slow/20000 field=timeout:5s", clients: grpcGo, servers: grpcGo},
	{always: true, name: "more calls than the server takes at once", ask: "CALL Say/slow/20 times=180 parallel=60", clients: grpcGo, servers: []string{"grpc-go streams=10"}},
	{name: "a server that ends connections of some age", ask: "CALL Say/slow/5 times=1000 parallel=8", clients: grpcGo, servers: []string{"grpc-go age=300"}},
	{name: "watches that are cancelled beside a long one", ask: "watches 300", clients: grpcGo, servers: quietGRPC},
	{name: "a server that dies in the middle of a message", ask: "CALL Say size=5000000", clients: grpcGo, servers: quietGRPC, route: route{cut: 1_000_000}},
	{always: true, name: "a server that refuses connections", ask: "CALL Say/x", clients: grpcGo, servers: []string{"none"},
		differs: &differs{seen: map[string][2]string{"error": {"refused", "connect failed"}, "trailer content-type": {"", "application/grpc"}}}},
}

// longer has the rows that are slow or compare rates.
var longer = []row{
	{name: "a stream, one message at a time", ask: "lockstep LONG", clients: grpcGo, servers: quietGRPC, slow: true},
	{name: "64 callers, each call executed once", ask: "orders LONG", clients: grpcGo, servers: []string{"grpc-go quiet backends=4"}, slow: true},
	{name: "50 downloads at once with large windows", ask: "downloads 100", clients: grpcGo, servers: []string{"grpc-go quiet backends=4"}, slow: true},
	{name: "10 MiB over 50 ms", ask: "CALL Give/10485760 times=5 rate=bytes", clients: grpcGo, servers: quietGRPC, route: route{away: 50 * time.Millisecond}, slow: true},
	{name: "10 MiB over 50 ms", ask: "GET /give/10485760 times=5 rate=bytes", clients: []string{"go-h2", "x-h2", "go"}, servers: []string{"go"}, route: route{away: 50 * time.Millisecond}, slow: true},
	{name: "uploads of 20 KB on one connection", ask: "POST /take size=20000 times=20000 parallel=8 rate=requests", clients: []string{"go-h2"}, servers: []string{"go quiet"}, slow: true},
	{name: "a connection that goes dead", ask: "silence", clients: grpcGo, servers: quietGRPC, route: route{silent: 3000}, slow: true},
}
