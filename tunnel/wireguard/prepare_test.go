package wireguard

import (
	"errors"
	"net"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.zx2c4.com/wireguard/wgctrl"
	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"
)

// prepare returns a slot's device after PrepareWireGuard, or nil.
func (m *machine) prepare(slot uint8) (link netlink.Link) {
	m.t.Helper()
	var err error
	m.in(func() {
		Prepare(m.t.Context(), m.cfg)()
		link, err = netlink.LinkByName(m.cfg.deviceName(slot))
	})
	if errors.As(err, &netlink.LinkNotFoundError{}) {
		return nil
	}
	must(m.t, err)
	return link
}

func TestPreparedDeviceIsShutUntilOpened(t *testing.T) {
	eachKind(t, func(t *testing.T, kind string) {
		a, b := connectedPair(t, kind)
		a.awaitSaved(hasPeers)
		a.close()
		a.removeDevice(0)

		link := a.prepare(0)
		if link == nil {
			t.Fatal("the device that was lost is not made")
		}
		if link.Attrs().Flags&net.FlagUp != 0 {
			t.Error("the device is up before its programs are there")
		}
		var device *wgtypes.Device
		var err error
		a.in(func() {
			var client *wgctrl.Client
			if client, err = wgctrl.New(); err == nil {
				defer client.Close()
				device, err = client.Device(link.Attrs().Name)
			}
		})
		must(t, err)
		if device.PrivateKey != (wgtypes.Key{}) || len(device.Peers) > 0 {
			t.Errorf("the device has a key, or %d peers, before its programs are there", len(device.Peers))
		}
		if a.prepare(1) != nil {
			t.Error("a slot without a key has a device")
		}

		reported := 0
		a.cfg.OnDevice = func(_ uint8, index int) error { reported = index; return nil }
		a.open()
		awaitPacket(t, b, a, 0, 0)
		status, err := a.wg.Status()
		must(t, err)
		if want := link.Attrs().Index; status.Devices[0].Index != want || reported != want || len(status.Repairs) > 0 {
			t.Errorf("want device %d taken over without a repair; the data path is told of %d, and the status is %+v",
				want, reported, status)
		}
	})
}

// A start may still fail before the programs are loaded, so it must not touch a
// device that carries traffic, even one of another kind than is now configured.
func TestPreparingSparesTheDeviceThatIsThere(t *testing.T) {
	eachKind(t, func(t *testing.T, kind string) {
		a, b := connectedPair(t, kind)
		before, err := a.wg.Status()
		must(t, err)
		a.close()
		a.cfg.Kind = map[string]string{KindKernel: KindUserspace, KindUserspace: KindKernel}[kind]
		if link := a.prepare(0); link == nil || link.Attrs().Index != before.Devices[0].Index {
			t.Fatalf("device %d is replaced by %v", before.Devices[0].Index, link)
		}
		awaitPacket(t, b, a, 0, 0)
	})
}
