package hostdns

import (
	"errors"
	"io/fs"
	"net/netip"
	"os"
	"slices"
	"strings"
)

const resolvConf = "/etc/resolv.conf"

// ownLines start resolv.conf on a host that does not use systemd-resolved's stub.
var ownLines = "# Causeway answers for Services, and forwards other names to the servers below.\n" +
	"nameserver " + loopback.String() + "\n"

var resolvedStub = netip.AddrFrom4([4]byte{127, 0, 0, 53})

// values returns the words that follow a keyword, on all of its lines.
func values(conf, keyword string) (all []string) {
	for line := range strings.Lines(conf) {
		if i := strings.IndexAny(line, "#;"); i >= 0 {
			line = line[:i]
		}
		if words := strings.Fields(line); len(words) > 1 && words[0] == keyword {
			all = append(all, words[1:]...)
		}
	}
	return all
}

// upstreams returns the name servers that the host would use without Causeway.
func upstreams(path string) (servers []netip.AddrPort) {
	conf, _ := os.ReadFile(path) // libc too takes an unreadable file as empty.
	for _, text := range values(string(conf), "nameserver") {
		if a, err := netip.ParseAddr(text); err == nil && a != loopback && a != link4 && a != link6 {
			servers = append(servers, netip.AddrPortFrom(a, 53))
		}
	}
	if len(servers) == 0 {
		return []netip.AddrPort{netip.MustParseAddrPort("127.0.0.1:53")}
	}
	return servers
}

// SearchDomains returns the search list for a container in a namespace. As on
// Kubernetes, the host's own domains come last.
func SearchDomains(namespace, domain string) []string {
	conf, _ := os.ReadFile(resolvConf)
	hosts := slices.DeleteFunc(values(string(conf), "search"), func(d string) bool { return d == "." })
	return append([]string{namespace + ".svc." + domain, "svc." + domain}, hosts...)
}

// editResolvConf adds or removes ownLines. It keeps no backup, which would be stale
// after a DHCP lease. It writes in place, because a rename would break a symlink or
// a bind mount, and change the SELinux label.
func editResolvConf(path string, add bool) error {
	old, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) && !add {
		return nil
	} else if err != nil {
		return err
	}
	want := strings.ReplaceAll(string(old), ownLines, "")
	if add {
		want = ownLines + want
	}
	if want == string(old) {
		return nil
	}
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	// With the padding, readers see a valid file at all times.
	_, err = f.WriteString(want + strings.Repeat("\n", max(0, len(old)-len(want))))
	if err == nil {
		err = f.Truncate(int64(len(want)))
	}
	return errors.Join(err, f.Close())
}
