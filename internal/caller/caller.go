// Package caller names for people who has asked for an operation.
package caller

import (
	"slices"
	"strings"
)

// Shown returns a role and a name, such as "operator ada", without saying a word twice. The default certificate
// belongs to "operator operator".
func Shown(by string) string { return strings.Join(slices.Compact(strings.Fields(by)), " ") }
