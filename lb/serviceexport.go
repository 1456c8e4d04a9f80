package lb

import "maps"

// This file applies a ServiceExport in a cluster without Kubernetes, where it makes its Service global.

// WithExport returns the Service as a ServiceExport leaves it. Its own annotations take precedence.
func (s Service) WithExport() Service {
	s.HasExport = true
	if _, decided := s.Annotations[AnnotationGlobal]; decided {
		return s
	}

	annotations := map[string]string{AnnotationGlobal: "true"}
	maps.Copy(annotations, s.Annotations)
	s.Annotations = annotations
	s.GlobalByExport = true
	s.Global = true
	s.Shared = annotations[AnnotationShared] != "false"
	return s
}

// WithoutExport undoes [Service.WithExport].
func (s Service) WithoutExport() Service {
	s.HasExport = false
	if !s.GlobalByExport {
		return s
	}

	s.Annotations = maps.Clone(s.Annotations)
	delete(s.Annotations, AnnotationGlobal)
	s.GlobalByExport = false
	s.Global = false
	s.Shared = false
	return s
}
