// Package plan decides how the members of an installation's etcd change. It is
// pure: [Next] maps the observed [World] to one [Step], and package etcdkeeper
// observes and executes.
//
// A member runs in a slot, which is an ordinal of the StatefulSet. A server without
// data adds itself as a learner, so there are only three kinds of steps: change
// the slots, promote a learner, and remove a member. These rules hold:
//
//   - While etcd has a quorum, a voter is removed before its volume is replaced,
//     and only if the healthy voters that remain are a quorum.
//   - A volume is never reused, so old data cannot come back.
//   - The slots are consecutive, and include all servers that may have the data.
//   - Without a quorum, nothing changes until too many members are lost for good.
//
// This package is not a stable API.
package plan

import (
	"fmt"
	"path"
	"slices"
	"strconv"
)

const (
	// Name is that of the StatefulSet and its Service.
	Name = "causeway-etcd"
	// MaxSlots is the largest number of members.
	MaxSlots = 5
	// DataRoot has a directory for each installation on the nodes.
	DataRoot = "/var/lib/causeway/etcd"
)

// PodName returns the name of a slot's pod and member.
func PodName(index int) string { return Name + "-" + strconv.Itoa(index) }

// ClaimName returns the name of a slot's PersistentVolumeClaim.
func ClaimName(index int) string { return "data-" + PodName(index) }

// Role is what a slot's data has been seen as.
type Role string

// Roles. A slot that has not joined yet has none.
const (
	Learner Role = "learner"
	Voter   Role = "voter"
	// Arriving and Departing are members whose promotion or removal may or may not
	// have been committed.
	Arriving  Role = "arriving"
	Departing Role = "departing"
)

// A Slot is the place of one member.
type Slot struct {
	Index int  `json:"index"`
	Role  Role `json:"role,omitempty"`
	// Volume and Dir are the PersistentVolume and its directory, if the data is on a
	// node's disk.
	Volume string `json:"volume,omitempty"`
	Dir    string `json:"dir,omitempty"`
	// Node is the hostname of that node. It is empty until the scheduler has placed
	// a member for which no node was free, so that autoscalers add one.
	Node string `json:"node,omitempty"`
	// StaleClaim is the UID of the claim for the slot's previous volume.
	StaleClaim string `json:"staleClaim,omitempty"`
}

// State is the stored layout of etcd.
type State struct {
	// Members is the number of members if the options name none.
	Members int `json:"members"`
	// OnNodes is true if the data is on the nodes' disks.
	OnNodes bool `json:"onNodes,omitempty"`
	// Token names the installation's directory on nodes.
	Token string `json:"token"`
	// Nonce and Generation make the names of new volumes and directories unique.
	Nonce      string `json:"nonce"`
	Generation int    `json:"generation,omitempty"`
	// Epoch is the Generation at which all data was last lost.
	Epoch int `json:"epoch,omitempty"`
	// Survivor is true until the only slot's member has dropped the lost ones.
	Survivor bool `json:"survivor,omitempty"`
	// Slots is sorted, and not empty.
	Slots []Slot `json:"slots"`
}

// ClusterToken returns etcd's --initial-cluster-token. It differs between installations
// with the same Token, such as Helm's, and changes when the data is lost. Clients then see
// another cluster ID, and do not resume their watches.
func (s State) ClusterToken() string {
	return fmt.Sprintf("%s-%s-%d", s.Token, s.Nonce, s.Epoch)
}

// Slot returns the slot with an index, or nil.
func (s State) Slot(index int) *Slot {
	if i := slices.IndexFunc(s.Slots, func(s Slot) bool { return s.Index == index }); i >= 0 {
		return &s.Slots[i]
	}
	return nil
}

func (s State) clone() State {
	s.Slots = slices.Clone(s.Slots)
	return s
}

// renew gives a slot an empty volume, and adds the slot if it is missing.
func (s *State) renew(index int, node, staleClaim string) {
	slot := Slot{Index: index, StaleClaim: staleClaim}
	if s.OnNodes {
		slot.Node, slot.Volume = node, PodName(index)
		if s.Generation > 0 {
			slot.Volume += "-" + strconv.Itoa(s.Generation)
		}
		slot.Dir = path.Join(DataRoot, s.Token, fmt.Sprintf("%s-%d-%d", s.Nonce, index, s.Generation))
	}
	s.drop(index)
	s.Slots = append(s.Slots, slot)
	slices.SortFunc(s.Slots, func(a, b Slot) int { return a.Index - b.Index })
}

func (s *State) drop(index int) {
	s.Slots = slices.DeleteFunc(s.Slots, func(s Slot) bool { return s.Index == index })
}

// Fill adds empty slots, on the best free nodes, until there are State.Members. The
// slots that exist are kept, and the gaps between them are closed.
func Fill(w World) State {
	w.State = w.State.clone()
	for {
		index, ok := w.State.gap()
		if !ok && len(w.State.Slots) >= w.State.Members {
			return w.State
		}
		w.State.renew(index, w.bestNode(index), w.Members[index].Claim)
	}
}

// gap returns the index for another slot, and whether it lies between two others.
func (s State) gap() (index int, between bool) {
	if len(s.Slots) == 0 {
		return 0, false
	}
	first := s.Slots[0].Index
	for i, slot := range s.Slots {
		if slot.Index != first+i {
			return first + i, true
		}
	}
	if first > 0 {
		return first - 1, false
	}
	return len(s.Slots), false
}
