package causes

import (
	"testing"

	"causeway/observe/flow"
)

func TestSuggestedExplainNamesTheClientsHost(t *testing.T) {
	for _, c := range []struct {
		request flow.Request
		want    string
	}{
		{flow.Request{}, ""},
		{flow.Request{Host: "api.example:8080"}, " --header 'Host: api.example:8080'"},
		{flow.Request{Host: "api.example:8443", TLS: true}, " --server-name 'api.example' --header 'Host: api.example:8443'"},
	} {
		if got := hostFlags(&c.request); got != c.want {
			t.Errorf("for %q: got %q, want %q", c.request.Host, got, c.want)
		}
	}
}
