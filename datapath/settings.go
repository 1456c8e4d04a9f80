package datapath

import "errors"

// usedFlag is a setting of bpf/lib/settings.h that lets the programs skip the lookups
// of a feature that the node does not use.
type usedFlag struct {
	key      bpfSetting
	settings table[uint32, uint32]
	copy06   flagCopy06
}

func (f *usedFlag) bind(key bpfSetting, settings kernelMap) {
	f.key = key
	f.settings.m = settings
}

func (f *usedFlag) set(used bool) error {
	value := uint32(0)
	if used {
		value = 1
	}

	if err := f.copy06.write(value); err != nil {
		return err
	}
	return f.settings.put(uint32(f.key), value)
}

// restoreSettings corrects the settings that a previous agent has left. It must precede the
// programs, which would otherwise skip the open connections of node ports and Gateways if
// the settings map is new.
func (d *Datapath) restoreSettings() error {
	// This agent has yet to prepare its WireGuard devices for compact TCP.
	errs := []error{d.settings.put(uint32(bpfSettingSETTING_COMPACT), 0)}

	for _, flag := range d.balancer.neededFlags() {
		errs = append(errs, flag.set(true))
	}
	return errors.Join(append(errs, d.Gateway().updateUsedFlag())...)
}
