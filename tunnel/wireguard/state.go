package wireguard

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"time"

	"causeway/identity"
)

// Files in the state directory, besides the keys.
const (
	slotsName = "wireguard.json"
	peersName = "wireguard-peers.json"
)

// slotState records which slots are in use.
type slotState struct {
	Slots     []savedSlot `json:"slots"`
	Preferred uint8       `json:"preferred"`
}

type savedSlot struct {
	Slot uint8     `json:"slot"`
	Made time.Time `json:"made"`
}

// loadSlotState reads the slot file. If it is missing or disagrees with the key
// files, the key files win: an existing key is in use, because other nodes may
// know it.
func loadSlotState(dir string, log *slog.Logger) (slotState, error) {
	var stored slotState
	data, err := os.ReadFile(filepath.Join(dir, slotsName))
	switch {
	case errors.Is(err, fs.ErrNotExist):
	case err != nil:
		return slotState{}, fmt.Errorf("read the WireGuard slot state: %w", err)
	default:
		if err := json.Unmarshal(data, &stored); err != nil {
			log.Warn("the WireGuard slot file is corrupt; using the existing keys",
				"file", filepath.Join(dir, slotsName), "error", err)
			stored = slotState{}
		}
	}
	state := slotState{Preferred: stored.Preferred}
	preferred := false
	for slot := range uint8(identity.TunnelSlots) {
		info, err := os.Stat(keyFile(dir, slot))
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			return slotState{}, fmt.Errorf("finding WireGuard's private key: %w", err)
		}
		saved := savedSlot{Slot: slot, Made: info.ModTime()}
		for _, t := range stored.Slots {
			if t.Slot == slot && !t.Made.IsZero() {
				saved = t
			}
		}
		state.Slots = append(state.Slots, saved)
		preferred = preferred || slot == state.Preferred
	}
	if !preferred && len(state.Slots) > 0 {
		state.Preferred = state.Slots[0].Slot
	}
	return state, nil
}

func (s slotState) save(dir string) error {
	data, err := json.Marshal(s)
	if err != nil {
		return err
	}
	path := filepath.Join(dir, slotsName)
	if had, err := os.ReadFile(path); err == nil && bytes.Equal(had, data) {
		return nil // avoids waiting for the disk at startup
	}
	if err := writeState(path, data); err != nil {
		return fmt.Errorf("write the WireGuard slot state: %w", err)
	}
	return nil
}

// peersState is the saved form of the desired peers.
type peersState struct {
	Nodes []identity.Tunnel `json:"nodes"`
	// Endpoints holds the learned endpoints that differ from the nodes' addresses.
	Endpoints map[identity.WireGuardKey]netip.AddrPort `json:"endpoints,omitempty"`
}

// decodePeers parses the contents of a peersFile.
func decodePeers(data []byte) (peersState, error) {
	var state peersState
	if err := json.Unmarshal(data, &state); err != nil {
		return peersState{}, err
	}
	return state, nil
}

// peersFile persists the peers across restarts. Writes are delayed to batch
// changes.
type peersFile struct {
	path string
	due  time.Time // time of the next write; zero if up to date
	took time.Duration
}

const (
	// minSaveDelay is the minimum write delay. Slow writes increase the delay.
	minSaveDelay = 200 * time.Millisecond
	// maxSaveDelay caps the delay, because a slow write may have been a one-off
	// stall of the disk or machine.
	maxSaveDelay = 10 * time.Second
)

func (f *peersFile) markDirty(now time.Time) {
	if f.due.IsZero() {
		f.due = now.Add(min(max(minSaveDelay, 20*f.took), maxSaveDelay))
	}
}

// flush writes the file if it is out of date.
func (f *peersFile) flush(p *peers) error {
	if f.due.IsZero() {
		return nil
	}
	start := time.Now()
	data, err := json.Marshal(p.state())
	if err == nil {
		err = writeState(f.path, data)
	}
	f.took = time.Since(start)
	if err != nil {
		f.due = start.Add(time.Minute)
		return fmt.Errorf("writing WireGuard's peers to %s: %w", f.path, err)
	}
	f.due = time.Time{}
	return nil
}

// loadPeers restores the saved peers. It ignores a corrupt file, since etcd
// supplies the peers shortly afterwards.
func (w *WireGuard) loadPeers() {
	data, err := os.ReadFile(w.saved.path)
	if errors.Is(err, fs.ErrNotExist) {
		return
	}
	var state peersState
	if err == nil {
		state, err = decodePeers(data)
	}
	if err != nil {
		w.log.Warn("cannot read the saved WireGuard peers; they will be restored from etcd",
			"file", w.saved.path, "error", err)
		return
	}
	for _, t := range state.Nodes {
		if _, err := w.peers.set(t, w.localClaims()); err != nil {
			w.log.Warn("rejected a saved WireGuard peer", "node", t.NodeName(), "error", err)
		}
	}
	for key, endpoint := range state.Endpoints {
		if p := w.peers.byKey[key]; p != nil && endpoint.IsValid() {
			p.learned = endpoint
		}
	}
}
