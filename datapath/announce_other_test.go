package datapath_test

import (
	"net"
	"testing"

	"github.com/mdlayher/arp"
	"github.com/mdlayher/ethernet"

	"causeway/internal/dev/testenv"
)

// MetalLB responds to ARP from a packet socket that is bound to the EtherType,
// and so gets only what has passed tc.
func TestAnotherAnnouncerRespondsForAGateway(t *testing.T) {
	t.Parallel()
	m := newOutsideMesh(t, options{}, 1, 1)
	vip := m.virtualIP()
	client := newClient(t, m)
	var speakers []*arp.Client
	for _, n := range m.nodes {
		n.serveGateway()
		must(t, n.dp.Gateway().Set(n.listenL7()))
		n.ns.do(t, func() {
			link, err := net.InterfaceByIndex(n.dp.Gateway().Attachment().Links[0].Index)
			must(t, err)
			speaker, err := arp.Dial(link)
			must(t, err)
			speakers = append(speakers, speaker)
			t.Cleanup(func() { speaker.Close() })
		})
	}
	go func() {
		for s := speakers[0]; ; {
			request, _, err := s.Read()
			if err != nil {
				return
			}
			if request.Operation == arp.OperationRequest && request.TargetIP == vip.Addr() &&
				request.SenderIP != vip.Addr() {
				_ = s.Reply(request, s.HardwareAddr(), vip.Addr()) // The client asks again.
			}
		}
	}()
	seen(t, client.ns.ask(t, vip))
	if got := client.neighbor(t, vip.Addr(), false); got != m.nodes[0].mac() {
		t.Fatalf("the client resolved the address to %q, want the speaker's %s", got, m.nodes[0].mac())
	}

	next := speakers[1]
	gratuitous, err := arp.NewPacket(arp.OperationRequest, next.HardwareAddr(), vip.Addr(),
		ethernet.Broadcast, vip.Addr())
	must(t, err)
	_ = speakers[0].Close()
	must(t, next.WriteTo(gratuitous, ethernet.Broadcast))
	testenv.Eventually(t, "a gratuitous request moves the address", func() bool {
		return client.neighbor(t, vip.Addr(), false) == m.nodes[1].mac()
	})
}
