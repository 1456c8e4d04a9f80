package datapath

import (
	"fmt"
	"time"

	"causeway/identity"
)

// The constants of bpf/lib/syn_timeouts.h.
const (
	synHalvingsMax        = 3
	synClustersPerSetting = 16
)

// synSlack, and a fifth of the RTT, are what a SYN's timeout allows for jitter. That can be
// little, because a late SYN-ACK still wins, and on a lossy path each further try counts.
const synSlack = 20 * time.Millisecond

// SetRTT sets the RTT to a cluster, which decides how long a SYN waits for one of its
// backends before it moves to another: from 125 ms up to Linux's own 1 s. Calls must not
// be concurrent.
func (m *Maps) SetRTT(cluster identity.ClusterID, rtt time.Duration) error {
	var doublings uint32
	for doublings < synHalvingsMax && time.Second>>synHalvingsMax<<doublings < synSlack+rtt*6/5 {
		doublings++
	}

	key := uint32(bpfSettingSETTING_SYN_TIMEOUTS) + uint32(cluster)/synClustersPerSetting
	shift := uint32(cluster) % synClustersPerSetting * 2
	word, _, err := m.settings.get(key)
	if err == nil {
		err = m.settings.put(key, word&^(3<<shift)|doublings<<shift)
	}

	if err != nil {
		return fmt.Errorf("set the SYN timeout of cluster %d: %w", cluster, err)
	}
	return nil
}
