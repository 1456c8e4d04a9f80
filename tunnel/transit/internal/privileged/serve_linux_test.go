package privileged

import (
	"net/netip"
	"testing"

	"golang.org/x/sys/unix"
)

func TestAgentRejectsOtherRequests(t *testing.T) {
	// The port of a node that only dials out is 0.
	allowed := []netip.AddrPort{{}, netip.MustParseAddrPort("127.0.0.1:443")}
	for name, c := range map[string]struct {
		family, kind int
		port         uint16
		want         error
	}{
		"another port":   {unix.AF_INET, unix.SOCK_STREAM, 22, unix.EPERM},
		"buffers of TCP": {unix.AF_INET, unix.SOCK_STREAM, 0, unix.EPERM},
		"a Unix socket":  {unix.AF_UNIX, unix.SOCK_DGRAM, 443, unix.EAFNOSUPPORT},
	} {
		fd, err := unix.Socket(c.family, c.kind|unix.SOCK_CLOEXEC, 0)
		if err != nil {
			t.Fatal(err)
		}
		if err := handleRequest(fd, c.port, allowed); err != c.want {
			t.Errorf("%s: got %v, want %v", name, err, c.want)
		}
		unix.Close(fd)
	}
}
