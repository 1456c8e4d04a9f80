package hostdns

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func FuzzResolvConf(f *testing.F) {
	f.Add("search example.com .\nnameserver 192.0.2.1 # first\r\n;nameserver ::1\nnameserver fe80::1%eth0\noptions ndots:2")
	file := filepath.Join(f.TempDir(), "resolv.conf")
	f.Fuzz(func(t *testing.T, conf string) {
		if err := os.WriteFile(file, []byte(conf), 0o600); err != nil {
			t.Fatal(err)
		}
		before := upstreams(file)
		if err := editResolvConf(file, true); err != nil || !slices.Equal(upstreams(file), before) {
			t.Errorf("the upstreams changed from %v to %v: %v", before, upstreams(file), err)
		}
		err := editResolvConf(file, false)
		if after, _ := os.ReadFile(file); err != nil || (string(after) != conf && !strings.Contains(conf, ownLines)) {
			t.Errorf("%q was restored as %q: %v", conf, after, err)
		}
	})
}
