package injection

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"fermata/protocol/text"
)

const noWrites = "none"

// ParseWrites reads the key "writes", such as "2,5-9" or "none". It returns each number once, in ascending order.
func ParseWrites(s string) (numbers []int, err error) {
	if strings.EqualFold(strings.TrimSpace(s), noWrites) {
		return nil, nil
	}
	var named [MaxWrites + 1]bool
	for part := range strings.SplitSeq(strings.ReplaceAll(s, "–", "-"), ",") {
		first, last, ranged := strings.Cut(part, "-")
		if !ranged {
			last = first
		}
		from, fromErr := strconv.Atoi(strings.TrimSpace(first))
		to, toErr := strconv.Atoi(strings.TrimSpace(last))
		if fromErr != nil || toErr != nil || from < 1 || to < from || to > MaxWrites {
			return nil, fmt.Errorf("%q is no write; give numbers from 1 to %d, as in 2,5-9, or none",
				text.Clip(part, 40), MaxWrites)
		}
		for n := from; n <= to; n++ {
			named[n] = true
		}
	}
	for n, is := range named {
		if is {
			numbers = append(numbers, n)
		}
	}
	return numbers, nil
}

// FormatWrites is the inverse of ParseWrites.
func FormatWrites(numbers []int) string {
	numbers = slices.Sorted(slices.Values(numbers))
	var parts []string
	for len(numbers) > 0 {
		run := 1
		for run < len(numbers) && numbers[run] == numbers[0]+run {
			run++
		}
		part := strconv.Itoa(numbers[0])
		if run > 1 {
			part += "-" + strconv.Itoa(numbers[run-1])
		}
		parts, numbers = append(parts, part), numbers[run:]
	}
	if len(parts) == 0 {
		return noWrites
	}
	return strings.Join(parts, ",")
}

func tidyWrites(s string) (string, error) {
	numbers, err := ParseWrites(s)
	return FormatWrites(numbers), err
}
