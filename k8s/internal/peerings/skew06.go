package peerings

// ImportNarrows reports whether 0.6.0 imports every namespace under this spec, and this
// release only the exported ones.
func (s *Spec) ImportNarrows() bool { return s.Export != nil && s.Import == nil }
