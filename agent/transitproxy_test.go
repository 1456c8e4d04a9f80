package agent

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestProxyCredentialsAreReadAnew(t *testing.T) {
	cfg := TransitConfig{Proxy: "http://proxy.test", ProxyCredentialsFile: filepath.Join(t.TempDir(), "login")}
	if proxy := cfg.LoadProxy(); !strings.Contains(proxy.Error, "no such file") {
		t.Errorf("a missing file gives the error %q", proxy.Error)
	}
	for text, want := range map[string]string{"mesh:s3cret \r\n": "mesh:s3cret ", "s3cret\n": "", "a:b\nc:s3cret": ""} {
		if err := os.WriteFile(cfg.ProxyCredentialsFile, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		proxy := cfg.LoadProxy()
		if proxy.Credentials != want || (proxy.Error == "") != (want != "") || strings.Contains(proxy.Error, "s3cret") {
			t.Errorf("%q gives %q and the error %q", text, proxy.Credentials, proxy.Error)
		}
	}
}
