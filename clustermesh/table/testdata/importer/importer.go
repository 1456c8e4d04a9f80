// Package importer does nothing but name the tables.
package importer

import "causeway/clustermesh/table"

// Tables makes the compiler read every table's type.
var Tables *table.Tables
