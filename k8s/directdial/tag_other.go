//go:build !linux

package directdial

import "syscall"

// SkipTranslation does nothing, because only Linux has a Service table.
func SkipTranslation(_, _ string, _ syscall.RawConn) error { return nil }
