package containers

import "context"

// ForRedisSamples builds what the samples with Redis need. It returns the variables with which fermata runs them from
// Debian's packages, and with which pytest leaves no files among them.
func ForRedisSamples(ctx context.Context, fermata, guestDir string) ([]string, error) {
	kernel, err := Provide(ctx, fermata, guestDir)
	if err != nil {
		return nil, err
	}
	image, err := Redis().Image(ctx, guestDir)
	return []string{
		kernel, "REDIS_IMAGE=oci:" + image, "PYTHONDONTWRITEBYTECODE=1", "PYTEST_ADDOPTS=-p no:cacheprovider",
	}, err
}
