package main

import "strings"

// oddRequests are sent verbatim. Most differ only in the request line.
func oddRequests() (rows []row) {
	const rest = "\r\nHost: shop\r\n"
	for _, r := range []row{
		{name: "https:// in a target", ask: "GET https://shop/status/200 HTTP/1.1" + rest + "\r\n", servers: []string{"go", "http"}},
		{name: "a target with a query and no path", ask: "GET http://shop?x=1 HTTP/1.1" + rest + "\r\n", servers: []string{"go"}},
		{name: "OPTIONS *", ask: "OPTIONS * HTTP/1.1" + rest + "\r\n", servers: []string{"http"}},
		{name: "an empty line before a request", ask: "\r\nGET /status/200 HTTP/1.1" + rest + "\r\n", servers: []string{"go", "http"}},
		{name: "an underscore in Host", ask: "GET /status/200 HTTP/1.1\r\nHost: my_shop:80\r\n\r\n", servers: []string{"go", "http", "nginx"}},
		{name: "two Upgrade fields", ask: "GET /status/200 HTTP/1.1" + rest + "Upgrade: a\r\nUpgrade: b\r\n\r\n", servers: []string{"go"}},
		{name: "a chunk with an extension", ask: "POST /take HTTP/1.1" + rest + "Transfer-Encoding: chunked\r\n\r\n2;a=b\r\nok\r\n0\r\n\r\n", servers: []string{"go", "http"}},
		{name: "a method that is not known", ask: "QUERY /take HTTP/1.1" + rest + "\r\n", servers: []string{"go", "python"}},
		{name: "a request of HTTP/1.0 without Host", ask: "GET /take HTTP/1.0\r\n\r\n", servers: []string{"nginx", "python"}},
	} {
		r.clients = []string{"raw"}
		rows = append(rows, r)
	}
	return rows
}

// oddResponses are irregular responses that most clients accept.
func oddResponses() (rows []row) {
	const rest = "Content-Length: 2\r\n\r\nok"
	for _, a := range []struct{ name, clientResult string }{
		{"a blank before the colon of a field", "HTTP/1.1 200 OK\r\nX-A : b\r\n" + rest},
		{"two Upgrade fields in an answer", "HTTP/1.1 200 OK\r\nUpgrade: h2,h2c\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n" + rest},
		{"a blank behind the size of a chunk", "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2  \r\nok\r\n0\r\n\r\n"},
		{"a blank before the extension of a chunk", "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2 ;a=b\r\nok\r\n0\r\n\r\n"},
		{"chunks in HTTP/1.0", "HTTP/1.0 200 OK\r\nTransfer-Encoding: chunked\r\nConnection: close\r\n\r\n2\r\nok\r\n0\r\n\r\n"},
		{"a field that goes on in the next line", "HTTP/1.1 200 OK\r\nX-A: b\r\n c\r\n" + rest},
		{"a blank in the name of a field", "HTTP/1.1 200 OK\r\nX Powered By: me\r\n" + rest},
		{"the same Content-Length twice", "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n" + rest},
		{"lines that end in LF alone", "HTTP/1.1 200 OK\nContent-Length: 2\n\nok"},
		{"letters beyond ASCII in a field", "HTTP/1.1 200 OK\r\nContent-Disposition: attachment; filename=\"ä.pdf\"\r\n" + rest},
		{"no reason behind the status", "HTTP/1.1 200\r\n" + rest},
		{"a status that is not known", "HTTP/1.1 599 Odd\r\n" + rest},
	} {
		takers := []string{"curl", "requests", "fetch"}
		if strings.Contains(a.clientResult, "\r\n2 ") || strings.Contains(a.clientResult, "OK\n") || strings.Count(a.clientResult, "Length") > 1 {
			takers = takers[:2] // fetch is strict about chunks, lines and lengths
		}
		if strings.Contains(a.clientResult, " : ") {
			takers = []string{"curl", "fetch"} // requests loses the fields from there on, and has them through the proxy
		}
		rows = append(rows, row{name: a.name, ask: "GET /", clients: takers, servers: []string{"odd " + a.clientResult}})
	}
	return rows
}
