package transit

import (
	"strings"
	"testing"
)

func TestProxyExclusions(t *testing.T) {
	proxy := &Proxy{URL: "http://proxy.test"}
	proxy.Exclude = SplitExclusions(".corp.test, 10.0.0.0/8,lab.test:443,2001:db8::1")
	if err := proxy.Validate(); err != nil {
		t.Fatal(err)
	}
	for endpoint, want := range map[string]bool{
		"mesh.example.com:7970": true, "192.0.2.1:7970": true, "lab.test:7970": true, "[2001:db8::2]:7970": true,
		"mesh.corp.test:7970": false, "10.1.2.3:7970": false, "lab.test:443": false, "[2001:db8::1]:7970": false,
	} {
		if got := proxy.Covers(endpoint); got != want {
			t.Errorf("Covers(%s) = %t", endpoint, got)
		}
	}
}

func TestInvalidProxies(t *testing.T) {
	for _, proxy := range []Proxy{
		{}, {URL: "proxy.test:3128"}, {URL: "socks5://proxy.test:1080"}, {URL: "http://proxy.test:0"},
		{URL: "http://proxy.test/s3cret"}, {URL: "http://user:s3cret@proxy.test"}, {URL: "user:s3cret@proxy.test"},
		{URL: "http://proxy.test", Exclude: []string{"10.0.0.0/33"}},
		{URL: "http://proxy.test", Exclude: []string{"a,b"}},
	} {
		if err := proxy.Validate(); err == nil || strings.Contains(err.Error(), "s3cret") {
			t.Errorf("%s without %v: %v", proxy.URL, proxy.Exclude, err)
		}
	}
}
