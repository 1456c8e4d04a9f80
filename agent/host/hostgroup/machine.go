package hostgroup

import (
	"bytes"
	"cmp"
	"context"
	"crypto/ed25519"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"time"

	"causeway/agent"
	"causeway/clustermesh/peering"
	"causeway/internal/atomicfile"
	"causeway/internal/ifaddr"
)

// A copy of a host, such as a restored snapshot, has the host's keys. If it ran, it would take
// over the host's tunnels. This file tells a copy from the host at a new address.

const (
	machineFile    = stateDir + "/machine.json"
	signingKeyFile = stateDir + "/gossip-signing.key"
	// probeTimeout lets the kernel repeat a SYN.
	probeTimeout = 3 * time.Second
)

// machine describes the machine on which a host's services last ran.
type machine struct {
	// OS and Firmware are digests of /etc/machine-id and of the system's UUID, or empty.
	OS       string `json:"os,omitempty"`
	Firmware string `json:"firmware,omitempty"`
	// MAC is that of the interface with the node's IP.
	MAC string `json:"mac,omitempty"`
	// Endpoint is the node's peering port.
	Endpoint netip.AddrPort `json:"endpoint,omitzero"`
	// Copied is set on a copy. It stays, so that the copy does not take over while the original reboots.
	Copied bool `json:"copied,omitempty"`
}

func thisMachine() machine {
	m := machine{OS: digestOf("/etc/machine-id"), Firmware: digestOf("/sys/class/dmi/id/product_uuid")}
	cfg, err := agent.LoadConfig(configFile)
	if err != nil {
		return m // The interface may have another name here.
	}

	m.Endpoint = netip.AddrPortFrom(cfg.Node.Address, cmp.Or(cfg.Peering.Port, peering.DefaultPort))
	if link, err := net.InterfaceByName(ifaddr.Owner(cfg.Node.Address)); err == nil {
		m.MAC = link.HardwareAddr.String()
	}
	return m
}

// digestOf hides an ID that machine-id(5) calls confidential.
func digestOf(file string) string {
	id, _ := os.ReadFile(file) // Not every machine has both.
	if len(bytes.TrimSpace(id)) == 0 {
		return ""
	}
	return fmt.Sprintf("%.12x", sha256.Sum256(append([]byte("causeway"), id...)))
}

// loadMachine returns the zero value before the first start, and for a damaged file.
func loadMachine() (m machine) {
	data, _ := os.ReadFile(machineFile)
	if json.Unmarshal(data, &m) != nil {
		return machine{}
	}
	return m
}

func (m machine) save() error {
	data, _ := json.Marshal(m) // Its types cannot fail.
	return atomicfile.Write(machineFile, data, 0o600)
}

// isCopyOf compares a machine with the saved one. A new ID alone may follow from a migration
// or a new image, but then the interface stays. originalRuns is called only if it matters.
func (m machine) isCopyOf(saved machine, originalRuns func() bool) bool {
	changed := func(old, now string) bool { return old != "" && now != "" && old != now }
	newID := changed(saved.OS, m.OS) || changed(saved.Firmware, m.Firmware)
	sameInterface := m.MAC != "" && m.MAC == saved.MAC

	switch {
	case saved.Copied, newID && !sameInterface:
		return true
	case !saved.Endpoint.IsValid(), saved.Endpoint.Addr() == m.Endpoint.Addr():
		return false
	}
	return originalRuns()
}

// runsAt reports whether an agent with this host's key responds on another machine.
func (r *record) runsAt(ctx context.Context, endpoint netip.AddrPort) bool {
	seed, err := os.ReadFile(signingKeyFile)
	if err != nil || len(seed) != ed25519.SeedSize || isLocal(endpoint.Addr()) {
		return false
	}
	own := ed25519.NewKeyFromSeed(seed).Public().(ed25519.PublicKey)

	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	key, _ := peering.NodeKeyAt(ctx, r.Group, endpoint.String())
	return bytes.Equal(key, own)
}

func isLocal(ip netip.Addr) bool {
	addresses, _ := net.InterfaceAddrs() // The probe then decides.

	return slices.ContainsFunc(addresses, func(a net.Addr) bool {
		prefix, _ := netip.ParsePrefix(a.String())
		return prefix.Addr() == ip
	})
}

// checkOriginal returns an error on a copy, and otherwise records this machine.
func (r *record) checkOriginal(ctx context.Context) error {
	if r.Phase == incomplete {
		return nil
	}

	saved := loadMachine()
	now := thisMachine()
	if !now.isCopyOf(saved, func() bool { return r.runsAt(ctx, saved.Endpoint) }) {
		// After an interrupted probe, the next start must repeat it. So must a full disk's.
		if now != saved && now.Endpoint.IsValid() && ctx.Err() == nil {
			_ = now.save()
		}
		return nil
	}

	// Before the interface has an address, its MAC is not known, and may yet show a migration.
	if !saved.Copied && now.Endpoint.IsValid() {
		saved.Copied = true
		_ = saved.save() // The next check would find the same.
	}

	here := ""
	if now.Endpoint.IsValid() {
		here = " at " + now.Endpoint.Addr().String()
	}
	return fmt.Errorf("this machine%s is a copy of %s/%s at %s, so it stays out of the mesh: clean it with "+
		"clustermesh leave or, if the original is gone for good, run clustermesh join --replace",
		here, r.Group, r.Node, saved.Endpoint.Addr())
}
