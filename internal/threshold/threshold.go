// Package threshold lets small guests reach the code that only large ones need.
package threshold

import (
	"os"

	"fermata/protocol/failpoint"
)

// SmallEnv is the variable that selects the small thresholds, if it is not empty. Only a build with failpoints reads
// it.
const SmallEnv = "FERMATA_SMALL_THRESHOLDS"

// Choose returns usual, or small if SmallEnv asks for that. Either must give correct results.
func Choose[T any](usual, small T) T {
	if failpoint.Enabled && os.Getenv(SmallEnv) != "" {
		return small
	}
	return usual
}
