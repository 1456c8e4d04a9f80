package datapath

import (
	"errors"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/cilium/ebpf"
	"github.com/vishvananda/netlink"
)

// linkSet keeps a pair of programs attached to a changing set of interfaces. The underlay
// interface is never in it, and has attachments of its own.
type linkSet struct {
	attacher *attacher
	// prefix starts the attachments' names.
	prefix          string
	egress, ingress *ebpf.Program
	// current holds the interfaces' indexes. It is nil until they are known.
	current []int
}

// programPair has the programs of one interface.
type programPair struct{ egress, ingress *ebpf.Program }

// attachOnly attaches the set's programs to links, and other programs to the links of special.
// It detaches all others, and ignores links that disappear meanwhile. attached has none of special.
func (s *linkSet) attachOnly(links []int, special map[int]programPair) (attached []int, _ error) {
	links = slices.Concat(links, slices.Sorted(maps.Keys(special)))
	egressName := s.prefix + "egress"
	ingressName := s.prefix + "ingress"

	var errs []error
	for _, index := range links {
		programs, isSpecial := special[index]
		if !isSpecial {
			programs = programPair{s.egress, s.ingress}
		}

		err := errors.Join(
			s.attacher.device(nameOnLink(egressName, index), index, egress, programs.egress),
			s.attacher.device(nameOnLink(ingressName, index), index, ingress, programs.ingress),
		)
		if err != nil {
			if _, gone := netlink.LinkByIndex(index); gone == nil {
				errs = append(errs, err)
			}
		} else if !isSpecial {
			attached = append(attached, index)
		}
	}

	if s.current == nil {
		s.current = s.inherited()
	}

	for _, index := range s.current {
		if !slices.Contains(links, index) {
			errs = append(errs, s.detach(index))
		}
	}

	s.current = append([]int{}, links...)
	return attached, errors.Join(errs...)
}

func (s *linkSet) detach(index int) error {
	return errors.Join(
		s.attacher.detach(nameOnLink(s.prefix+"egress", index), egress),
		s.attacher.detach(nameOnLink(s.prefix+"ingress", index), ingress),
	)
}

// inherited returns the links to which a previous agent attached the programs.
func (s *linkSet) inherited() (links []int) {
	names, _ := s.attacher.names(s.prefix)
	names = append(names, filterNames(s.prefix)...)
	for _, name := range names {
		_, number, _ := strings.Cut(strings.TrimPrefix(name, s.prefix), "-")
		if index, err := strconv.Atoi(number); err == nil && !slices.Contains(links, index) {
			links = append(links, index)
		}
	}
	return links
}

// filterNames returns the attachment names that start with prefix among our
// filters on all devices.
func filterNames(prefix string) (names []string) {
	links, _ := netlink.LinkList() // A deleted link has no filters.
	for _, link := range links {
		for _, parent := range []uint32{netlink.HANDLE_MIN_INGRESS, netlink.HANDLE_MIN_EGRESS} {
			filters, _ := netlink.FilterList(link, parent)
			for _, f := range filters {
				if bpf, ok := f.(*netlink.BpfFilter); ok && strings.HasPrefix(bpf.Name, filterName(prefix)) {
					names = append(names, strings.TrimPrefix(bpf.Name, filterName("")))
				}
			}
		}
	}
	return names
}

// nameOnLink returns the attachment name for a link other than the underlay.
func nameOnLink(name string, index int) string { return name + "-" + strconv.Itoa(index) }
