package datapath

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"

	"github.com/cilium/ebpf"
)

// A Departure moves a chained node's traffic off the datapath of a stopped agent,
// so that [Remove] interrupts nothing. Each step can be repeated.
type Departure struct {
	maps   map[string]*ebpf.Map
	lazy   lazyMaps
	cgroup string
	pinDir string
	// own is the cluster's ID, or 0 on a node without pods.
	own uint8
}

const settingsPin = connDir + "/" + bpfMapConnSettings

// OpenDeparture opens the maps in pinDir. The error is fs.ErrNotExist if there are
// none. cgroup is that of [Config].
func OpenDeparture(pinDir, cgroup string) (_ *Departure, err error) {
	d := &Departure{maps: map[string]*ebpf.Map{}, lazy: lazyMaps{}, cgroup: cgroup, pinDir: pinDir}
	for _, name := range []string{outsideFrontendsMap, l7AddressesMap, natMap} {
		d.lazy[name] = watchLazyMap(pinDir, name)
	}
	for _, name := range []string{
		bpfMapFrontends, bpfMapServices, bpfMapAddresses,
		bpfMapEndpoints, bpfMapTcpPeers, bpfMapUdpPeers, bpfMapTranslations, settingsPin,
	} {
		path := filepath.Join(pinDir, name)
		if _, err = os.Stat(path); err == nil {
			d.maps[name], err = ebpf.LoadPinnedMap(path, nil)
		}
		if err != nil {
			d.Close()
			return nil, fmt.Errorf("open the map %s: %w", name, err)
		}
	}

	for _, e := range tableOf[bpfEndpointKey, bpfEndpoint](d, bpfMapEndpoints).all(&err) {
		d.own = e.Owner
		break
	}

	if err != nil {
		d.Close()
		return nil, err
	}
	return d, nil
}

func tableOf[K, V comparable](d *Departure, name string) *table[K, V] {
	if l := d.lazy[name]; l != nil {
		return &table[K, V]{m: l}
	}
	return &table[K, V]{m: d.maps[name]}
}

// Close closes the maps.
func (d *Departure) Close() {
	for _, m := range d.maps {
		m.Close()
	}
	_ = d.lazy.each((*lazyMap).Close)
}

// CarriesTraffic reports whether the cluster has a peer or an L7 Service. Even a
// node without clients then forwards for the other nodes' proxies.
func (d *Departure) CarriesTraffic() (_ bool, err error) {
	for range tableOf[bpfL7AddressKey, uint8](d, l7AddressesMap).all(&err) {
		return true, nil
	}
	for _, a := range tableOf[bpfAddressKey, bpfAddress](d, bpfMapAddresses).all(&err) {
		if d.inOtherCluster(a) {
			return true, nil
		}
	}
	return false, err
}

// EndConfirmations is like that of [Moves]. The other nodes may remove their programs before this one.
func (d *Departure) EndConfirmations() error {
	return tableOf[uint32, uint32](d, settingsPin).put(uint32(bpfSettingSETTING_CURRENT_UNTIL), 0)
}

// StopEncrypting leaves pod traffic to the primary plugin, and reports whether it was
// encrypted. The node still accepts what the others encrypt, until they stop too.
func (d *Departure) StopEncrypting() (was bool, _ error) {
	a := newAttacher(filepath.Join(d.pinDir, "links"), AttachTCX)
	i := Interceptor{attacher: &a, attached: a.interceptors()}
	was = len(i.attached) > 0
	return was, i.attach(nil)
}

func (d *Departure) inOtherCluster(a bpfAddress) bool {
	return a.Kind == uint8(bpfAddressKindADDRESS_REMOTE) && a.Owner != d.own
}

func (d *Departure) isRemote(ip netip.Addr) bool {
	key := toPrefixKey(netip.PrefixFrom(ip, ip.BitLen()))
	a, ok, _ := tableOf[bpfAddressKey, bpfAddress](d, bpfMapAddresses).get(key)
	return ok && d.own != 0 && d.inOtherCluster(a)
}

// PreferLocal sends new connections straight to this cluster's backends, past the
// proxy. Once open, those need no datapath.
func (d *Departure) PreferLocal() error {
	const detours = uint8(bpfFrontendFlagFRONTEND_L7 | bpfFrontendFlagFRONTEND_L7TARGET | bpfFrontendFlagFRONTEND_SPLIT)
	local := func(_ bpfFrontendKey, f *bpfFrontend, s bpfService) {
		f.Affinity = uint8(bpfAffinityAFFINITY_LOCAL)
		f.Algorithm = uint8(bpfAlgorithmALGORITHM_RANDOM)
		f.Flags &^= detours
		if s.Count[bpfBackendGroupGROUP_REMOTE] > 0 {
			f.SessionSeconds = 0 // A session would keep its remote backend.
		}
	}
	return errors.Join(d.rewrite(bpfMapFrontends, local), d.rewrite(outsideFrontendsMap, local))
}

// YieldToKubeProxy leaves new connections to kube-proxy, whose backends are current.
// The exceptions are pods under an egress policy, and the addresses of L7 Services,
// which bypass kube-proxy for as long as the proxy has connections at them.
func (d *Departure) YieldToKubeProxy() error {
	proxied := tableOf[bpfL7AddressKey, uint8](d, l7AddressesMap)
	return d.rewrite(bpfMapFrontends, func(key bpfFrontendKey, f *bpfFrontend, _ bpfService) {
		_, bypasses, err := proxied.get(bpfL7AddressKey{Address: key.Address, Cluster: addressSpace})
		if err == nil && !bypasses && f.Owner == d.own {
			f.Flags |= uint8(bpfFrontendFlagFRONTEND_POLICY_ONLY)
		}
	})
}

// rewrite changes the frontends that have a local backend. A port with an access
// control has none in the kernel, and so stays with the proxy.
func (d *Departure) rewrite(
	name string, change func(bpfFrontendKey, *bpfFrontend, bpfService),
) error {
	frontends := tableOf[bpfFrontendKey, bpfFrontend](d, name)
	services := tableOf[uint32, bpfService](d, bpfMapServices)
	var listing, failed error
	for key, f := range frontends.scan(&listing) {
		s, _, err := services.get(f.Service)
		if s.Count[bpfBackendGroupGROUP_LOCAL] > 0 && key.Cluster != redirectSpace {
			change(key, &f, s)
			err = frontends.put(key, f)
		}
		failed = errors.Join(failed, err)
	}
	return errors.Join(listing, failed)
}

// MoveUDP reconnects the UDP sockets whose backend is in another cluster.
func (d *Departure) MoveUDP() (err error) {
	var lost []LostSocket
	for cookie, p := range tableOf[uint64, bpfUdpPeer](d, bpfMapUdpPeers).scan(&err) {
		if d.isRemote(p.Backend.addr()) {
			lost = append(lost, LostSocket{
				Service: netip.AddrPortFrom(p.Service.addr(), toBE16(p.ServicePort)),
				Backend: netip.AddrPortFrom(p.Backend.addr(), toBE16(p.BackendPort)),
				cookie:  cookie, process: int(p.Process),
			})
		}
	}
	return errors.Join(err, (&UDPSockets{peers: d.maps[bpfMapUdpPeers], cgroup: d.cgroup}).Reconnect(lost))
}

// ResetIdle aborts the TCP connections to Services that ResetAll would, if they are
// between two requests as far as TCP shows: the backend has sent last.
func (d *Departure) ResetIdle() error {
	return d.reset(func(s *tcpSocket) bool {
		i := &s.info
		return s.peer.BackendPort == 0 || i.Unacked > 0 || i.Bytes_received == 0 || i.Last_data_recv == 0 ||
			i.Last_data_recv > i.Last_data_sent
	})
}

// ResetAll aborts all TCP connections with other clusters, which would hang
// without the tunnel, and the moved ones, which need the NAT table.
func (d *Departure) ResetAll() error { return d.reset(func(*tcpSocket) bool { return false }) }

func (d *Departure) reset(spare func(*tcpSocket) bool) error {
	view := &Datapath{Maps: &Maps{tcpPeers: d.maps[bpfMapTcpPeers]}, cgroup: d.cgroup}
	view.translations.m = d.maps[bpfMapTranslations]
	view.nat.first.m = d.lazy[natMap]
	view.nat.dir = filepath.Join(d.pinDir, connDir)
	view.nat.extensions = bpfMapConnMoreNat

	_, err := view.resetSockets(func(s *clientSocket) bool {
		return !spare(&s.tcpSocket) && (s.isMoved() || d.isRemote(s.backend.Addr()))
	}, tcpSocket.destroy)
	return err
}
