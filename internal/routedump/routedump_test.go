//go:build linux

package routedump

import (
	"errors"
	"net/netip"
	"runtime"
	"slices"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"causeway/internal/dev/testenv"
)

func TestMainTableOfBothFamilies(t *testing.T) {
	testenv.Root(t)
	runtime.LockOSThread() // The thread and its namespace end with the test.
	if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
		t.Fatal(err)
	}
	const loopback, protocol = 1, 200
	err := netlink.LinkSetUp(&netlink.Device{Index: loopback})
	want := []Route{
		{Dst: netip.MustParsePrefix("10.1.0.0/24"), Src: netip.MustParseAddr("127.0.0.1"), Metric: 1002, MTU: 1400},
		{Dst: netip.MustParsePrefix("10.2.0.7/32")},
		{Dst: netip.MustParsePrefix("fd10::7/128"), Metric: 1003, MTU: 1300},
	}
	for i := range want {
		r := &want[i]
		r.Link = loopback
		r.Protocol = protocol
		dst, _ := netlink.ParseIPNet(r.Dst.String())
		for _, table := range []int{unix.RT_TABLE_MAIN, 7, 1000} {
			err = errors.Join(err, netlink.RouteAdd(&netlink.Route{
				Dst: dst, Src: r.Src.AsSlice(), LinkIndex: r.Link, Priority: r.Metric, MTU: r.MTU, Protocol: protocol,
				Table: table,
			}))
		}
	}
	var got []Route
	err = errors.Join(err, Main(func(r Route) {
		if r.Protocol == protocol {
			got = append(got, r)
		}
	}))
	if err != nil || !slices.Equal(got, want) {
		t.Errorf("got %v, %v; want %v", got, err, want)
	}
}
