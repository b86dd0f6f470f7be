package catalog

import (
	"fmt"
	"path/filepath"
	"strconv"
	"strings"

	"fermata/imageio/durable"
	"fermata/imageio/manifest"
)

// The names of files and directories, as FORMAT.md explains them.
const (
	clusterName = "clusters"
	claimsName  = "claims"
	ownerName   = "owner"
	reserveName = "reserve"

	outcomeSuffix  = ".outcome"
	damageSuffix   = ".damage"
	claimSuffix    = ".claim"
	summarySuffix  = ".tombstones"
	rollbackSuffix = ".rollback"
	replacedSuffix = ".replaced"
	buryTempPrefix = ".bury."
	epochDigits    = 20 // of the largest uint64, so that names sort by epoch
)

func (c *Catalog) clusterDir(cluster string) string {
	return filepath.Join(c.files.Path, clusterName, cluster)
}

func (c *Catalog) claimDir(cluster string) string {
	return filepath.Join(c.files.Path, claimsName, cluster)
}

func (c *Catalog) outcomePath(e manifest.Round) string {
	return filepath.Join(c.clusterDir(e.Cluster), outcomeFile(e.Epoch))
}

func outcomeFile(epoch uint64) string {
	return fmt.Sprintf("%0*d%s", epochDigits, epoch, outcomeSuffix)
}

// parseEpoch accepts only the fixed-width form, so that each epoch has one name.
func parseEpoch(s string) (uint64, bool) {
	if len(s) != epochDigits {
		return 0, false
	}
	n, err := strconv.ParseUint(s, 10, 64)
	return n, err == nil
}

// parseOutcomeName parses the name of an outcome record.
func parseOutcomeName(name string) (epoch uint64, ok bool) {
	s, ok := strings.CutSuffix(name, outcomeSuffix)
	if !ok {
		return 0, false
	}
	return parseEpoch(s)
}

// parseDamageName parses the name of a damage record.
func parseDamageName(name string) (epoch uint64, ok bool) {
	s, ok := strings.CutSuffix(name, damageSuffix)
	if !ok {
		return 0, false
	}
	return parseEpoch(s)
}

// parseReplacedName parses the name of the mark beside an outcome that a copy may have replaced.
func parseReplacedName(name string) (epoch uint64, ok bool) {
	s, ok := strings.CutSuffix(name, replacedSuffix)
	if !ok {
		return 0, false
	}
	return parseEpoch(s)
}

func formatRange(low, high uint64) string {
	return fmt.Sprintf("%0*d-%0*d", epochDigits, low, epochDigits, high)
}

// parseRange is the inverse of formatRange.
func parseRange(s string) (low, high uint64, ok bool) {
	first, second, _ := strings.Cut(s, "-")
	low, okLow := parseEpoch(first)
	high, okHigh := parseEpoch(second)
	return low, high, okLow && okHigh && low <= high
}

// tempRecord is a temporary name in a cluster's directory.
type tempRecord struct {
	epoch  uint64
	buries bool // is a tombstone that is to replace a manifest
}

// parseTempName parses .EPOCH.TOKEN.tmp and .bury.EPOCH.TOKEN.tmp.
func parseTempName(name string) (t tempRecord, ok bool) {
	s, ok := strings.CutSuffix(name, durable.TempSuffix)
	if !ok {
		return tempRecord{}, false
	}
	s, t.buries = strings.CutPrefix(s, buryTempPrefix)
	if !t.buries {
		if s, ok = strings.CutPrefix(s, "."); !ok {
			return tempRecord{}, false
		}
	}
	digits, token, ok := strings.Cut(s, ".")
	if !ok || !durable.IsToken(token) {
		return tempRecord{}, false
	}
	t.epoch, ok = parseEpoch(digits)
	return t, ok
}

// parseClaimName parses EPOCH.TOKEN.claim and its temporary form.
func parseClaimName(name string) (epoch uint64, temp, ok bool) {
	name, temp = strings.CutSuffix(name, durable.TempSuffix)
	s, ok := strings.CutSuffix(name, claimSuffix)
	if !ok {
		return 0, false, false
	}
	digits, token, ok := strings.Cut(s, ".")
	if !ok || !durable.IsToken(token) {
		return 0, false, false
	}
	epoch, ok = parseEpoch(digits)
	return epoch, temp, ok
}
