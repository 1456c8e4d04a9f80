package clustermesh

import (
	"slices"
	"strings"
	"testing"
	"time"

	"causeway/identity"
)

// addressRows returns each address row as its prefix and its node's address.
func (m *mesh) addressRows() (rows []string) {
	for row := range m.tables.Addresses.All(m.tables.DB.ReadTxn()) {
		rows = append(rows, row.Object.Prefix.String()+" "+row.Object.NodeAddress.String())
	}
	slices.Sort(rows)
	return rows
}

func TestPathChangesInPlace(t *testing.T) {
	m := meshWithPath(t, "")
	now := time.Now()
	one := node("node1", "172.29.2.11", "10.2.1.0/24")
	m.apply(5, true, clusterEvent(), nodeEvent(one), addressEvent(address("10.2.1.7", "node1", identity.Compose(2, 300))))
	want := func(when string, rows ...string) {
		t.Helper()
		if got := m.addressRows(); !slices.Equal(got, rows) || len(m.refusals.List()) > 0 {
			t.Errorf("%s: the address rows are %q, want %q; rejected: %+v", when, got, rows, m.refusals.List())
		}
	}
	move := func(path identity.Path) {
		m.follower.SetPath(path)
		m.follower.applyPath(now)
	}
	direct := m.addressRows()
	substitute := []string{"10.2.1.0/24 10.2.1.0", "10.2.1.0/32 10.2.1.0", "10.2.1.7/32 10.2.1.0"}
	former := append(slices.Clip(substitute), "172.29.2.11/32 10.2.1.0")

	move(identity.PathTransit)
	want("after leaving the direct path", former...)
	move("")
	want("after returning", direct...)
	move(identity.PathTransit)
	move(identity.PathPublic)
	one.Sequence++
	m.apply(6, false, nodeEvent(one))
	want("after another move and an update", former...)
	m.follower.expireFormerAddresses(now.Add(formerAddressTTL))
	want("later", substitute...)
}

func TestCheckPathFindsAddressConflicts(t *testing.T) {
	for ip, problem := range map[string]string{
		"172.29.3.11": "already used by node north/node1", "10.1.1.5": "in CIDR",
	} {
		m := meshWithPath(t, identity.PathTransit)
		m.apply(5, true, clusterEvent(), nodeEvent(node("node1", ip, "10.2.1.0/24")))
		if err := m.follower.CheckPath(""); err == nil || !strings.Contains(err.Error(), problem) {
			t.Errorf("a node at %s: %v, want %q", ip, err, problem)
		}
		if err := m.follower.CheckPath(identity.PathTransit); err != nil {
			t.Errorf("a node at %s, on its current path: %v", ip, err)
		}
	}
}
