package watch

import (
	"fmt"

	"github.com/cilium/statedb"

	"causeway/k8s/servicerow"
	"causeway/lb"
)

// This file closes the Services that fail [lb.CheckMerged]. With a ServiceExport, the order is
// meant for the import instead, so the result also depends on the derived Service.

// A standby is such a Service, as it is declared.
type standby struct {
	row      lb.Service
	warnings []servicerow.Warning
}

// closeStandby takes the backends from a row whose clients would reach a standby, and adds a warning.
func (s *services) closeStandby(txn statedb.ReadTxn, row *lb.Service, warnings []servicerow.Warning) []servicerow.Warning {
	err := lb.CheckMerged(row, s.cfg.Cluster)
	if err == nil {
		return warnings
	}

	if row.Annotations[lb.AnnotationGlobal] == "" {
		derived := lb.DerivedName(row.Name)
		if s.standbys == nil {
			s.standbys = map[lb.Name]standby{}
		}
		s.standbys[derived] = standby{*row, warnings}

		if localService(txn, &s.cfg, derived).Annotations[lb.AnnotationExport] != "" {
			return warnings
		}
	}

	row.Annotations = lb.WithOnlyClusters(row.Annotations, lb.NoClusters)
	return append(warnings, servicerow.Warning{
		Reason:  servicerow.ReasonInvalidAnnotation,
		Message: fmt.Sprintf("%v; the Service has no backends until this is fixed", err),
	})
}

// recheckStandby must run after the row of a Service that may be derived is written or removed.
func (s *services) recheckStandby(txn statedb.WriteTxn, derived lb.Name) error {
	declared, found := s.standbys[derived]
	if !found {
		return nil
	}

	row := declared.row
	s.reportWarnings(row.Name, s.closeStandby(txn, &row, declared.warnings))
	return s.write(txn, row)
}
