package flowfile

import (
	"bytes"
	"compress/gzip"
	"encoding/json"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"causeway/identity"
	"causeway/lb"
	"causeway/observe/flow"
	"causeway/observe/flow/flowjoin"
	"causeway/observe/hubble"
)

var established = &flow.Record{
	Time: time.Date(2026, 3, 1, 10, 0, 0, 0, time.UTC), Node: "east/node1", Kind: flow.KindConnection,
	Event: flow.Established, Verdict: flow.Forwarded, Direction: flow.Egress, Protocol: "TCP",
	Flags: hubble.SYN, ReplyFlags: hubble.SYN | hubble.ACK,
	Service: &flow.Service{Name: lb.Name{Namespace: "shop", Name: "pay"}},
	Source: flow.End{IP: netip.MustParseAddr("fd00::1"), Port: 40000, Identity: 70000, Who: &flow.Who{
		Cluster: "east", Namespace: "shop", Pod: "cart-0", Workload: "cart", WorkloadKind: "Deployment",
		Labels: map[string]string{identity.NamespaceLabel: "shop", "app": "cart", "empty": ""},
	}},
	Destination: flow.End{IP: netip.MustParseAddr("2001:db8::1"), Port: 443, Identity: identity.World, Who: &flow.Who{
		Workload: "world", Names: []string{"api.example.com"},
	}},
}

func line(v any) string {
	text, _ := json.Marshal(v)
	return string(text) + "\n"
}

func gzipped(text string) string {
	var b bytes.Buffer
	w := gzip.NewWriter(&b)
	_, _ = w.Write([]byte(text))
	_ = w.Close()
	return b.String()
}

func describe(item flow.Item) string {
	if r := item.Record; r != nil {
		return line([]any{r.Time, r.Node, r.Kind, r.Event, r.Verdict, r.Direction, r.Source, r.Destination, r.Service,
			r.ReplyFlags})
	}
	return line(item)
}

func TestFormats(t *testing.T) {
	record := line(established)
	item := flow.Item{Record: established}
	lost := flow.Item{Lost: &flow.Lost{Node: "east/node1", Count: 3, Where: flow.InReader}}
	down := flow.Item{Nodes: []flow.NodeState{{Node: "west/node1", Error: "down"}}}
	joined := flowjoin.Item{Connection: &flowjoin.Connection{Egress: established,
		Ingress: established}}
	for name, c := range map[string]struct {
		text string
		want []flow.Item
	}{
		"empty":           {"", nil},
		"causeway export": {record, []flow.Item{item}},
		"hubble export":   {line(hubble.Event{Record: established, Reply: true}.Response()), []flow.Item{item}},
		"hubble notices": {`{"lost_events":{"num_events_lost":"3"},"node_name":"east/node1"}
			{"node_status":{"state_change":"NODE_CONNECTED","node_names":["east/node1"]}}
			{"node_status":{"state_change":"NODE_UNAVAILABLE","node_names":["west/node1"],"message":"down"}}`,
			[]flow.Item{lost, down}},
		"observe --raw":       {line(item) + line(lost) + line(down), []flow.Item{item, lost, down}},
		"observe":             {line(joined), []flow.Item{item, item}},
		"BOM, CRLF and blank": {strings.Repeat("\ufeff"+strings.TrimSpace(record)+"\r\n\r\n", 2), []flow.Item{item, item}},
		"concatenated gzip":   {gzipped(record) + gzipped(line(lost)), []flow.Item{item, lost}},
		"a later release":     {`{"new":1,` + record[1:], []flow.Item{item}},
	} {
		var got, want []string
		err := Read("file", strings.NewReader(c.text), func(item flow.Item) { got = append(got, describe(item)) })
		for _, item := range c.want {
			want = append(want, describe(item))
		}
		if err != nil || !slices.Equal(got, want) {
			t.Errorf("%s: error %v, got\n%s\nwant\n%s", name, err, got, want)
		}
	}
}

func TestBadInputNamesFileAndLine(t *testing.T) {
	record := line(established)
	archive := gzipped(record)
	const hubbleFlow = `{"flow":{"time":"2026-03-01T10:00:00Z","verdict":"FORWARDED",%s}}`
	for text, want := range map[string]string{
		record + "\nJun  1 11:59:00.412 east/web/client-0": "file:3: invalid character",
		record + record[:50]:                           "file:2: unexpected end of JSON input",
		"{\n  \"record\": {}\n}":                       "file:1: unexpected end of JSON input; want one JSON object per line",
		"[]":                                           "file:1: json: cannot unmarshal array",
		"null":                                         "file:1: the object is not a flow",
		`{"apiVersion":"v1","kind":"Pod"}`:             `file:1: the record has the unknown kind "Pod"`,
		`{"record":{"kind":"dns"}}`:                    "file:1: the record has the unknown verdict",
		`{"kind":"dns","verdict":"dropped"}`:           "file:1: the record has no time",
		`{"connection":{"state":"answered"}}`:          "file:1: the connection has none",
		strings.Replace(record, "40000", "70000", 1):   "file:1: json: cannot unmarshal number 70000",
		`{"flow":{}}`:                                  "file:1: the flow has no time",
		fmt.Sprintf(hubbleFlow, `"IP":{"source":"x"}`): "file:1: ParseAddr",
		fmt.Sprintf(hubbleFlow, `"l4":{"TCP":{"destination_port":65616}}`): "file:1: a port is above 65535",
		record + strings.Repeat("x", maxLine+1):                            "file:2: the line is longer than 4 MiB",
		archive[:len(archive)-4]:                                           "file:2: unexpected EOF",
		archive[:len(archive)-20]:                                          "file:1: unexpected EOF",
		"\xff\xfe{\x00":                                                    "file: the file is in UTF-16",
	} {
		if err := Read("file", strings.NewReader(text), func(flow.Item) {}); err == nil ||
			!strings.HasPrefix(err.Error(), want) {
			t.Errorf("%.60q: got %v, want %s", text, err, want)
		}
	}
}
