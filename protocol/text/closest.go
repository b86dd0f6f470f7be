package text

import "slices"

// Closest returns the word with the smallest Levenshtein distance to s. If several are equally
// close, it returns the last of them in sorted order. Without words it returns "".
func Closest(s string, words []string) string {
	best, fewest := "", 0
	for _, w := range slices.Sorted(slices.Values(words)) {
		if n := changes([]rune(s), []rune(w)); best == "" || n <= fewest {
			best, fewest = w, n
		}
	}
	return best
}

// Near returns the closest word if s may be a misspelling of it. It returns "" if more than
// half of the characters of s would have to change.
func Near(s string, words []string) string {
	best := Closest(s, words)
	if 2*changes([]rune(s), []rune(best)) > max(len([]rune(s)), 1) {
		return ""
	}
	return best
}

// changes returns the Levenshtein distance between a and b.
func changes(a, b []rune) int {
	row := make([]int, len(b)+1) // distances from one prefix of a to each prefix of b
	for j := range row {
		row[j] = j
	}
	for i := range a {
		diagonal := row[0]
		row[0] = i + 1
		for j := range b {
			replaced := diagonal
			if a[i] != b[j] {
				replaced++
			}
			diagonal = row[j+1]
			row[j+1] = min(replaced, row[j]+1, row[j+1]+1)
		}
	}
	return row[len(b)]
}

// DidYouMean returns the question "did you mean WORD?", or "" if no word is near s.
func DidYouMean(s string, words []string) string {
	near := Near(s, words)
	if near == "" || near == s {
		return ""
	}
	return "did you mean " + near + "?"
}
