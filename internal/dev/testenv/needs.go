package testenv

import (
	"cmp"
	"os"
	"os/exec"
	"strings"
	"testing"
)

// Prefixes of skip messages. The runner groups skipped tests by them.
const (
	SkipTier    = "belongs to tier "
	SkipRoot    = "needs root"
	SkipPackage = "needs apt-get install "
	SkipConda   = "needs from conda-forge: "
	SkipKernel  = "kernel lacks "
	SkipRace    = "exempt from the race detector: "
)

// debianPackages has the tools whose package has a different name.
var debianPackages = map[string]string{
	"dig":             "bind9-dnsutils",
	"nslookup":        "bind9-dnsutils",
	"etcd":            "etcd-server",
	"bird":            "bird2",
	"etcdctl":         "etcd-client",
	"ip":              "iproute2",
	"ss":              "iproute2",
	"iptables-legacy": "iptables",
	"musl-gcc":        "musl-tools",
	"named":           "bind9",
	"nc":              "netcat-openbsd",
	"nft":             "nftables",
	"nsenter":         "util-linux",
	"tinyproxy":       "tinyproxy-bin",
	"ps":              "procps",
	"psql":            "postgresql",
	"pg_ctlcluster":   "postgresql",
	"redis-cli":       "redis-server",
	"systemctl":       "systemd",
	"setpriv":         "util-linux",
}

// InCI reports whether a missing requirement is a failure.
func InCI() bool { return os.Getenv("CI") == "true" }

// Root skips a test unless it runs as root. In CI the test fails instead.
func Root(t testing.TB) {
	t.Helper()
	Default(t)
	if os.Geteuid() != 0 {
		unmet(t, SkipRoot)
	}
}

// Bed is [Root] for a test that starts a test-bed, which -short skips.
func Bed(t testing.TB) {
	t.Helper()
	if testing.Short() {
		t.Skipf("%s%s, without -short", SkipTier, TierDefault)
	}
	Root(t)
}

// Tools skips a test unless the named binaries are in PATH, and names the
// Debian packages of those that are not. In CI the test fails instead.
func Tools(t testing.TB, names ...string) {
	t.Helper()
	Default(t)
	var missing []string
	for _, name := range names {
		if _, err := exec.LookPath(name); err != nil {
			missing = append(missing, cmp.Or(debianPackages[name], name))
		}
	}
	if len(missing) > 0 {
		unmet(t, SkipPackage+strings.Join(missing, " "))
	}
}

// KernelLacks skips a test for an optional kernel feature. That is never a
// failure, because Causeway supports kernels without it.
func KernelLacks(t testing.TB, feature string) {
	t.Helper()
	t.Skip(SkipKernel + feature)
}

func unmet(t testing.TB, reason string) {
	t.Helper()
	if InCI() {
		t.Fatal(reason)
	}
	t.Skip(reason)
}
