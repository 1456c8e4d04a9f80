package flowfile

import (
	"bytes"
	"encoding/json"
	"fmt"
	"testing"

	"causeway/internal/dev/testenv/fuzzdoc"
	"causeway/observe/flow"
	"causeway/observe/hubble"
)

func FuzzRead(f *testing.F) {
	const hubbleFlow = `{"flow":{"time":"2025-01-01T00:00:00Z","verdict":"FORWARDED","is_reply":true,` +
		`"IP":{"source":"10.1.0.1","destination":"10.2.0.1"},"source":{"identity":65792,"labels":["k8s:app=a"],` +
		`"workloads":[{"name":"a"}]},"l4":{"TCP":{"source_port":80,"flags":{"SYN":true}}},"l7":%s}}`
	record := fmt.Sprintf(`{"time":"2025-01-01T00:00:00Z","kind":"request","verdict":%q,"protocol":"TCP",`+
		`"source":{"ip":"10.1.0.1","pod":"a"},"request":{"method":"GET","status":200}}`, flow.Forwarded)
	fuzzdoc.Run(f, []string{
		record, `{"connection":{"egress":` + record + `}}`, fmt.Sprintf(hubbleFlow, `{"http":{"code":200}}`),
		fmt.Sprintf(hubbleFlow, `{"dns":{"query":"a.","rcode":3}}`), `{"lost_events":{"num_events_lost":3}}`,
	}, func(t *testing.T, text []byte) {
		_ = Read("file", bytes.NewReader(text), func(item flow.Item) {
			line, err := json.Marshal(item)
			if err != nil {
				t.Fatalf("an accepted item cannot be printed: %v", err)
			}
			if r := item.Record; r != nil && (r.Source.Who == nil || r.Destination.Who == nil) {
				t.Errorf("accepted the incomplete record %s", line)
			} else if r != nil {
				for event := range hubble.Events(r) {
					event.Flow()
				}
			}
		})
	})
}
