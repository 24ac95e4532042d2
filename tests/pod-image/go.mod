module hepto/pod-image

// The version in Debian 12.
go 1.19
