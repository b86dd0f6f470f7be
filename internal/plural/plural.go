// Package plural puts numbers into messages.
package plural

import "fmt"

// Count returns a number with a noun whose plural ends in s: "1 pack", "2 packs".
func Count[N ~int | ~int64 | ~uint32 | ~uint64](n N, noun string) string {
	if n != 1 {
		noun += "s"
	}
	return fmt.Sprint(n, " ", noun)
}
