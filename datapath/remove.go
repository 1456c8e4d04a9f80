package datapath

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/vishvananda/netlink"

	"causeway/internal/routedump"
)

// Remove detaches the BPF programs that a Datapath with this PinDir left in the
// calling thread's network namespace and in cgroups, and deletes their maps. It
// is idempotent. Use it only to uninstall: a running agent would lose its
// programs.
func Remove(pinDir string) error {
	links := filepath.Join(pinDir, "links")
	entries, err := os.ReadDir(links)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("listing pinned links: %w", err)
	}

	errs := []error{PruneNamespaces(NamespaceDir(pinDir), nil), removeAllFilters()}
	for _, e := range entries { // first, so that no program runs against deleted state
		errs = append(errs, os.Remove(filepath.Join(links, e.Name())))
	}

	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("detach programs from their devices: %w", err)
	}
	if err := os.RemoveAll(pinDir); err != nil {
		return fmt.Errorf("removing pinned maps: %w", err)
	}
	return nil
}

// removeAllFilters removes our tc filters, which are used without tcx, from all
// devices. It also removes any qdisc that this leaves empty.
func removeAllFilters() error {
	links, err := routedump.Retry(netlink.LinkList)
	if err != nil {
		return fmt.Errorf("listing links: %w", err)
	}

	var errs []error
	for _, link := range links {
		index := link.Attrs().Index
		ours := 0
		others := 0
		for _, at := range []hook{ingress, egress} {
			filters, err := listFilters(index, at)
			errs = append(errs, err, removeFilters(filters, isOurs))
			for _, f := range filters {
				if isOurs(f) {
					ours++
				} else {
					others++
				}
			}
		}
		if ours > 0 && others == 0 {
			errs = append(errs, removeClsact(index))
		}
	}
	return errors.Join(errs...)
}
