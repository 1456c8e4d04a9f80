package etcdkeeper

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"net"
	"strconv"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"causeway/k8s/etcdkeeper/plan"
)

const (
	// SpecName names the rendered ConfigMap, which has a [Spec] under SpecKey.
	SpecName = plan.Name
	SpecKey  = "spec.json"
	// StateName names the ConfigMap with the state. No tool tracks it.
	StateName = plan.Name + "-state"
	// MembersKey holds the members' --initial-cluster.
	MembersKey = "members"
	stateKey   = "state.json"
	reportKey  = "report.json"
	holderKey  = "holder"

	// Env is set in the pods of etcd and the controller. It tells them that a keeper
	// manages the members.
	Env = "CAUSEWAY_ETCD_STATE"
	// HoldLabel marks a pod that must not be evicted.
	// The budget causeway-etcd-hold selects it, for the last copy of the data and for an etcd with
	// two voters.
	HoldLabel = "causeway.io/etcd-hold"
)

// Spec is the wanted shape of etcd. The rest is in the StatefulSet.
type Spec struct {
	// Members is 0 to leave the number to the keeper; see plan.World.Want.
	Members int `json:"members"`
	// Nodes lists the hostnames that members prefer.
	Nodes []string `json:"nodes"`
	// OnNodes and Token apply only if no data exists.
	OnNodes bool   `json:"onNodes"`
	Token   string `json:"token"`

	ClientPort int `json:"clientPort"`
	PeerPort   int `json:"peerPort"`
}

// Record is the content of the ConfigMap [StateName].
type Record struct {
	State  plan.State
	Report plan.Report
	// Members has each slot's name and peer address, as NAME=HOST:PORT,...
	Members string

	holder, version string
}

// Host returns the DNS name of a slot's pod.
func Host(namespace string, index int) string {
	return plan.PodName(index) + "." + plan.Name + "." + namespace + ".svc"
}

func address(namespace string, index, port int) string {
	return net.JoinHostPort(Host(namespace, index), strconv.Itoa(port))
}

// Slots returns the namespace and the client URLs of all slots, if endpoints are
// those of an installation's etcd. Members may move to any of them.
func Slots(endpoints []string) (namespace string, all []string) {
	if len(endpoints) == 0 {
		return "", nil
	}
	host, port, _ := net.SplitHostPort(strings.TrimPrefix(endpoints[0], "https://"))
	parts := strings.Split(host, ".")
	if len(parts) != 4 || host != Host(parts[2], 0) {
		return "", nil
	}
	for i := range plan.MaxSlots {
		all = append(all, "https://"+net.JoinHostPort(Host(parts[2], i), port))
	}
	return parts[2], all
}

// Record returns the stored state, or nil if there is none.
func (c *Client) Record(ctx context.Context) (*Record, error) {
	stored, err := get[corev1.ConfigMap](ctx, c, configMaps, StateName)
	if stored == nil || err != nil {
		return nil, err
	}
	r := &Record{
		Members: stored.Data[MembersKey], holder: stored.Data[holderKey], version: stored.ResourceVersion,
	}
	_ = json.Unmarshal([]byte(stored.Data[reportKey]), &r.Report) // The next pass replaces it.
	if err = json.Unmarshal([]byte(stored.Data[stateKey]), &r.State); err == nil {
		err = checkSlots(r.State.Slots)
	}
	if err != nil {
		return nil, fmt.Errorf("ConfigMap %s/%s is damaged: %w: delete it, and the controller rebuilds it",
			c.namespace, StateName, err)
	}
	return r, nil
}

func checkSlots(slots []plan.Slot) error {
	for i, s := range slots {
		if s.Index < 0 || s.Index >= plan.MaxSlots || s.Index != slots[0].Index+i {
			return fmt.Errorf("slot %d is out of order", s.Index)
		}
	}
	if len(slots) == 0 {
		return fmt.Errorf("%s has no slots", stateKey)
	}
	return nil
}

func jsonText(v any) string {
	text, _ := json.Marshal(v) // The types are plain data.
	return string(text)
}

func (c *Client) memberList(s plan.State, peerPort int) string {
	var members []string
	for _, slot := range s.Slots {
		members = append(members, plan.PodName(slot.Index)+"="+address(c.namespace, slot.Index, peerPort))
	}
	return strings.Join(members, ",")
}

// save writes a record. It fails if the ConfigMap has changed since it was read, or
// exists although r is new.
func (c *Client) save(ctx context.Context, r *Record, spec Spec) (err error) {
	r.Members = c.memberList(r.State, spec.PeerPort)
	data := map[string]string{
		stateKey: jsonText(r.State), reportKey: jsonText(r.Report), holderKey: r.holder,
		MembersKey: r.Members,
	}
	if r.version == "" {
		// With its own field manager, a concurrent creator conflicts on the nonce.
		return c.applyNamed(ctx, configMaps, fieldManager+"-"+r.State.Nonce, &corev1.ConfigMap{
			Name: StateName, Namespace: c.namespace, Labels: storeLabels(), Data: data,
		})
	}
	r.version, err = c.patch(ctx, configMaps, StateName, fields{
		"metadata": fields{"resourceVersion": r.version}, "data": data,
	})
	return err
}

func newNonce() string { return strings.ToLower(rand.Text()[:8]) }

const storeSelector = "app.kubernetes.io/name=causeway,app.kubernetes.io/component=store"

func commonLabels() map[string]string {
	return map[string]string{"app.kubernetes.io/name": "causeway", "app.kubernetes.io/part-of": "causeway"}
}

func storeLabels() map[string]string {
	labels := commonLabels()
	labels["app.kubernetes.io/component"] = "store"
	return labels
}
