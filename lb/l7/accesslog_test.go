package l7

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"testing"
	"time"

	"causeway/lb/routing"
)

func TestAccessLogOfAGateway(t *testing.T) {
	bothVersions(t, func(t *testing.T, http2 bool) {
		e := newEdge(t, func(c *Config) {
			c.AccessLog = 100
			c.AccessLogJSON = true
		}, plain)
		e.route(routing.KindHTTPRoute, plain.Name, under("/", e.httpService(t, "web", nil, nil),
			routing.Filter{RequestID: &routing.RequestID{Header: "x-id"}}))
		sent := send(t, clientOf(t, e.address, http2, nil), "GET http://a.test/cart?token=secret",
			"User-Agent: curl/8", "Referer: https://user:secret@b.test/from;jsessionid=secret?token=secret#secret",
			"Authorization: secret", "Cookie: secret", "Traceparent: 00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01")
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		var line []byte
		e.admin.accessLog.Send(ctx, func(lines []byte) error {
			line = lines
			cancel()
			return nil
		})
		var got map[string]any
		if err := json.Unmarshal(line, &got); err != nil || bytes.Contains(line, []byte("secret")) {
			t.Fatalf("got %s, %v", line, err)
		}
		for name, value := range map[string]string{
			"type": "access", "client": "127.0.0.1", "method": "GET", "host": "a.test", "path": "/cart", "status": "200",
			"userAgent": "curl/8", "referrer": "https://b.test/from", "requestID": sent.seen.Header.Get("X-Id"),
			"traceID": "0af7651916cd43dd8448eb211c80319c",
		} {
			want(t, name, fmt.Sprint(got[name]), value)
		}
		for _, name := range []string{
			"time", "protocol", "bytesIn", "bytesOut", "durationMs", "gateway", "route", "service", "backend", "cluster",
		} {
			if got[name] == nil {
				t.Errorf("%s is missing in %s", name, line)
			}
		}
	})
}
