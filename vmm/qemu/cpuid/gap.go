// Package cpuid names the features of a CPU model that a guest lacks, and compares two such lists. It does no I/O.
package cpuid

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// None is the value of both fields of a Gap if the guest has its complete CPU model.
const None = "none"

// Gap holds the features of a CPU model that a guest lacks, because the accelerator or the host does not provide them.
// An empty field is unknown.
type Gap struct {
	// Words lists CPUID registers with their missing bits, such as "00000007.0:EBX=00000020".
	Words string `json:"words,omitempty"`
	// Names lists QEMU's names of the features, separated by spaces. Unlike Words, it includes those in MSRs.
	Names string `json:"names,omitempty"`
}

// Known reports whether g says anything.
func (g Gap) Known() bool { return g.Words != "" }

// Beyond returns the features that g lacks and other does not, sorted. It returns nil if either is unknown.
func (g Gap) Beyond(other Gap) []string {
	if !g.Known() || !other.Known() {
		return nil
	}
	mine, theirs := decode(g.Words), decode(other.Words)
	if g.Names != "" && other.Names != "" {
		mine, theirs = strings.Fields(g.Names), strings.Fields(other.Names)
	}
	mine = slices.DeleteFunc(mine, func(f string) bool { return f == None || slices.Contains(theirs, f) })
	slices.Sort(mine)
	return slices.Compact(mine)
}

// Features returns all features that g lacks, sorted.
func (g Gap) Features() []string { return g.Beyond(Gap{Words: None, Names: None}) }

// IsName reports whether QEMU may know a feature by this name. Beyond describes other features by their bit.
func IsName(feature string) bool {
	return feature != "" && strings.Trim(feature, "abcdefghijklmnopqrstuvwxyz0123456789.-_") == ""
}

// stateWords list the parts of the XSAVE area. They follow from other features, and have no names.
var stateWords = []string{"0000000d.0:EAX", "0000000d.0:EDX", "0000000d.1:ECX", "0000000d.1:EDX"}

// decode returns the features in the Words of a Gap.
func decode(words string) (features []string) {
	for word := range strings.FieldsSeq(words) {
		register, digits, _ := strings.Cut(word, "=")
		bits, err := strconv.ParseUint(digits, 16, 32)
		if err != nil {
			features = append(features, word)
			continue
		}
		if slices.Contains(stateWords, register) {
			continue
		}
		names := strings.Fields(bitNames[register])
		for bit := range 32 {
			switch {
			case bits&(1<<bit) == 0:
			case bit < len(names) && names[bit] != "-":
				features = append(features, names[bit])
			default:
				features = append(features, fmt.Sprintf("bit %d of CPUID %s", bit, register))
			}
		}
	}
	return features
}
