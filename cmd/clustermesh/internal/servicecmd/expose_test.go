package servicecmd

import (
	"testing"

	"causeway/internal/l4"
	"causeway/observe/api"
)

func TestParseHostPort(t *testing.T) {
	want := api.HostServicePort{Name: "dns", Protocol: l4.UDP, Port: 53, HostPort: 5353}
	if got, ok := parseHostPort("dns=53:5353/udp"); !ok || got != want {
		t.Errorf("got %#v", got)
	}
	for _, text := range []string{"", "0", "65536", "80:0", "80:70000", "=80", "80/sctp", "http", "80-90"} {
		if _, ok := parseHostPort(text); ok {
			t.Errorf("%q is accepted", text)
		}
	}
}

func TestParseHostServices(t *testing.T) {
	const invalid = -1
	for text, want := range map[string]int{
		"[]": 0, "---\n- service: a/b\n---\n- service: a/c\n": 2,
		"": invalid, "# nothing\n": invalid, "- {service: a/b, prot: 1}": invalid, "kind: Service": invalid,
	} {
		if got, err := parseHostServices([]byte(text)); (err != nil) != (want == invalid) || (err == nil && len(got) != want) {
			t.Errorf("%q: got %v, %v", text, got, err)
		}
	}
}
