package wireguard

import (
	"encoding/hex"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"sync"
	"testing"
	"time"

	"golang.zx2c4.com/wireguard/conn"
	"golang.zx2c4.com/wireguard/conn/bindtest"
	"golang.zx2c4.com/wireguard/device"
	"golang.zx2c4.com/wireguard/tun/tuntest"
	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"causeway/tunnel/internal/tunneltest"
)

// crossing holds back one side's first initiation until that side responds to
// the other's, so that both arrive together.
type crossing struct {
	conn.Bind
	mu      sync.Mutex
	held    []byte
	crossed bool
}

func (c *crossing) Send(packets [][]byte, to conn.Endpoint) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch kind := packets[0][0]; {
	case c.crossed:
	case kind == device.MessageInitiationType:
		c.held = append([]byte(nil), packets[0]...)
		return nil
	case kind == device.MessageResponseType && c.held != nil:
		packets = append([][]byte{c.held}, packets...)
		c.crossed = true
	}
	return c.Bind.Send(packets, to)
}

// Crossed handshakes leave no session, or one that works in one direction only.
// Traffic must still recover quickly.
func TestCrossedHandshakes(t *testing.T) {
	var took []time.Duration
	for range 10 {
		took = append(took, crossHandshakes(t))
	}
	// WireGuard retries after 5 s. Use the median, because a busy machine is
	// occasionally late.
	slices.Sort(took)
	if took[len(took)/2] > 3*time.Second {
		t.Errorf("packets got through after %s", took)
	}
}

// crossHandshakes returns the time until packets pass in both directions.
func crossHandshakes(t *testing.T) time.Duration {
	binds := bindtest.NewChannelBinds()
	cross := &crossing{Bind: binds[1]}
	var devices [2]*device.Device
	var links [2]*tuntest.ChannelTUN
	var keys [2]wgtypes.Key
	for i, bind := range []conn.Bind{binds[0], cross} {
		links[i] = tuntest.NewChannelTUN()
		var err error
		keys[i], err = wgtypes.GeneratePrivateKey()
		must(t, err)
		devices[i] = device.NewDevice(links[i].TUN(), bind, deviceLogger(os.Stderr))
		defer devices[i].Close()
	}
	addresses := [2]netip.Addr{netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("192.0.2.2")}
	var peers [2]*device.Peer
	for i, d := range devices {
		other := keys[1-i].PublicKey()
		must(t, d.IpcSet(fmt.Sprintf("private_key=%s\npublic_key=%s\nendpoint=127.0.0.1:%d\nallowed_ip=%s/32\n",
			hex.EncodeToString(keys[i][:]), hex.EncodeToString(other[:]), i+1, addresses[1-i])))
		must(t, d.Up())
		peers[i] = d.LookupPeer(device.NoisePublicKey(other))
	}
	start := time.Now()
	must(t, peers[1].SendHandshakeInitiation(false))
	must(t, peers[0].SendHandshakeInitiation(false))
	late := time.After(tunneltest.Timeout)
	for there := [2]bool{}; there != [2]bool{true, true}; {
		for to := range links {
			select {
			case links[1-to].Outbound <- tuntest.Ping(addresses[to], addresses[1-to]):
			case <-links[to].Inbound: // Unread packets block the device.
				there[to] = true
			case <-late:
				t.Fatalf("what has got to each side is %v", there)
			}
		}
	}
	took := time.Since(start)
	cross.mu.Lock()
	defer cross.mu.Unlock()
	if !cross.crossed {
		t.Error("the handshakes have not crossed")
	}
	return took
}
