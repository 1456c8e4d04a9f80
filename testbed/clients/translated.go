package main

import (
	"strings"

	"causeway/lb"
)

// translated are rows whose servers are declared to support only one HTTP version,
// with clients of the other.
func translated() (rows []row) {
	for _, r := range []row{
		{name: "a large answer", ask: "GET /give/5000000"},
		{name: "an upload of unknown length", ask: "POST /take size=300000 chunked"},
		{always: true, name: "an early answer to a large upload", ask: "POST /early/413 size=5000000"},
		{always: true, name: "the client leaves while it waits", ask: "GET /slow/10000 leave"},
	} {
		asked := strings.Join(strings.Fields(r.ask)[:2], " ")
		for _, version := range []struct {
			client, spoken, isSpoken string
			app                      lb.AppProtocol
		}{{"go", " HTTP/1.1", " HTTP/2.0", lb.AppHTTP2}, {"go-h2", " HTTP/2.0", " HTTP/1.1", lb.AppHTTP1}} {
			t := r
			t.name += ", translated"
			t.clients = []string{version.client}
			t.servers = []string{"go"}
			t.app = version.app
			t.differs = &differs{"the HTTP version that the server sees", "the client's", "the one that `appProtocol` names, if any",
				map[string][2]string{"server's request": {asked + version.spoken, asked + version.isSpoken}}}
			rows = append(rows, t)
		}
	}
	return rows
}
