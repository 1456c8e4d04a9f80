package extauthz

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"io"
	"net/http"
	"net/url"
	"reflect"
	"testing"

	auth "github.com/envoyproxy/go-control-plane/envoy/service/auth/v3"
	"golang.org/x/net/http/httpguts"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"causeway/lb/routing"
)

func FuzzDecision(f *testing.F) {
	f.Add([]byte("HTTP/1.1 200 OK\r\nX-User: a\r\n" + headersToRemove + ": a, b\r\n\r\n"))
	f.Add([]byte("HTTP/1.1 302 Found\r\nLocation: /a\r\nContent-Length: 2\r\n\r\nno"))
	const headers = `"headers":[{"header":{"key":"X-User","value":"a"},"append":true}]`
	for _, text := range []string{
		`{"okResponse":{` + headers + `,"headersToRemove":["b"],"queryParametersToSet":[{"key":"a","value":"b c"}]}}`,
		`{"status":{"code":7},"deniedResponse":{` + headers + `,"status":{"code":401},"body":"no"}}`,
	} {
		var m auth.CheckResponse
		if err := protojson.Unmarshal([]byte(text), &m); err != nil {
			f.Fatal(err)
		}
		seed, _ := proto.Marshal(&m)
		f.Add(seed)
	}
	c := New(&routing.ExternalAuth{BackendHeaders: []routing.NameMatch{{Type: routing.Exact, Value: "x-user"}}})
	f.Fuzz(func(t *testing.T, data []byte) {
		check := func(d Decision, err error) {
			if err != nil {
				return
			}
			for _, e := range append(d.Request, d.Response...) {
				if !httpguts.ValidHeaderFieldName(e.Name) || !httpguts.ValidHeaderFieldValue(e.Value) {
					t.Errorf("it sets the header %q to %q", e.Name, e.Value)
				}
			}
			if (d.Status != 0 && (d.Status < 200 || d.Status > 599)) || (d.Query != nil && bytes.ContainsAny(d.Query.Apply(nil), " #\r\n")) {
				t.Errorf("invalid status or query in %+v", d)
			}
		}
		if response, err := http.ReadResponse(bufio.NewReader(bytes.NewReader(data)), nil); err == nil {
			check(c.httpDecision(response))
		}
		frame := append(binary.BigEndian.AppendUint32([]byte{0}, uint32(len(data))), data...)
		check(c.grpcDecision(&http.Response{
			StatusCode: http.StatusOK, Header: http.Header{"Grpc-Status": {"0"}}, Body: io.NopCloser(bytes.NewReader(frame)),
		}, func(string) bool { return false }))
	})
}

func FuzzQueryEdit(f *testing.F) {
	f.Add("a=1&us%65r=root&&role&b=%zz&a=2")
	edit := QueryEdit{remove: []string{"user", "role"}, add: []string{"user=al"}}
	f.Fuzz(func(t *testing.T, query string) {
		query = query[:min(len(query), 4096)] // net/url limits the number of parameters.
		want, _ := url.ParseQuery(query)
		want.Del("role")
		want.Set("user", "al")
		if got, _ := url.ParseQuery(string(edit.Apply([]byte(query)))); !reflect.DeepEqual(got, want) {
			t.Errorf("%q became %v, want %v", query, got, want)
		}
	})
}
