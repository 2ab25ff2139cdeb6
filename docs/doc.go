// Package docs holds the documentation and the tests that run its programs. It
// is a separate module because those programs import third-party libraries.
package docs
