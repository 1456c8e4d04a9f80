package wireguard

import (
	"os/exec"
	"strings"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
)

func TestStallNeedsHandshakesWithoutData(t *testing.T) {
	since := time.Now()
	at := func(seconds int) time.Time { return since.Add(time.Duration(seconds) * time.Second) }
	for name, c := range map[string]struct {
		received          int64 // by second 12
		handshake, polled int
		stalled           bool
	}{
		"only a response":           {92, 1, 24, true},
		"two crossed handshakes":    {148 + 92 + 148, 2, 24, true},
		"a keepalive":               {92 + 32, 1, 24, false},
		"a probe":                   {92 + 144, 1, 24, false},
		"no new handshake":          {0, -5, 24, false},
		"too soon":                  {92, 1, 15, false},
		"a path that just returned": {92, 19, 24, false},
	} {
		p := &peer{}
		x := &session{handshake: at(c.handshake), observed: at(c.polled)}
		p.noteProgress(c.received, at(12))
		p.checkStall(x, since)
		if got := p.isStalled(x.handshake, at(c.polled)); got != c.stalled {
			t.Errorf("%s: stalled is %t", name, got)
		}

		if p.isStalled(x.handshake, at(c.handshake+90)) {
			t.Errorf("%s: it is stalled although handshakes fail too", name)
		}
		p.noteProgress(32, at(30))
		if p.isStalled(x.handshake, at(30)) {
			t.Errorf("%s: it is stalled although data has arrived", name)
		}
	}
}

// An affected kernel starts with the flag set. This one is given it by hand.
func TestThreadedNAPIIsTurnedOff(t *testing.T) {
	if len(kinds(t)) == 1 {
		testenv.KernelLacks(t, "WireGuard")
	}
	list := machines(t, KindKernel, 2, families{})
	a := list[0]
	b := list[1]
	a.open()
	b.open()
	if a.wg.napi == nil {
		testenv.KernelLacks(t, "the unsafe threaded NAPI of Linux before 6.16")
	}
	connectAll(t, a, b)

	file := "/class/net/" + a.cfg.deviceName(0) + "/threaded"
	dir := t.TempDir()
	shell := func(script string) (out string) {
		a.in(func() {
			text, err := exec.Command("sh", "-ec", "mount -t sysfs none "+dir+"; trap 'umount "+dir+"' EXIT; "+script).CombinedOutput()
			must(t, err)
			out = strings.TrimSpace(string(text))
		})
		return out
	}
	shell("echo 1 >" + dir + file)
	testenv.Eventually(t, "the flag is cleared", func() bool { return shell("cat "+dir+file) == "0" })

	if warnings := a.wg.Warnings(); len(warnings) > 0 {
		t.Error(warnings)
	}
	awaitPacket(t, b, a, 0, 0)
}
