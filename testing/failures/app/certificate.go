package main

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"encoding/base64"
	"encoding/pem"
	"fmt"
	"math/big"
	"os"
	"path/filepath"
	"time"
)

// tokenKey protects nothing. The scenario's RequestAuthentication has it in base64.
const tokenKey = "a-key-only-for-the-jwt-scenario!"

// token returns a JWT that expires after `life`.
func token(life time.Duration) string {
	encode := base64.RawURLEncoding.EncodeToString
	claims := fmt.Appendf(nil, `{"iss":"login.example","sub":"client","exp":%d}`, time.Now().Add(life).Unix())
	signed := encode([]byte(`{"alg":"HS256","typ":"JWT"}`)) + "." + encode(claims)
	mac := hmac.New(sha256.New, []byte(tokenKey))
	mac.Write([]byte(signed))
	return signed + "." + encode(mac.Sum(nil))
}

// selfSigned returns a certificate and its key as PEM. The client accepts any certificate.
func selfSigned() (certificate, key []byte) {
	private, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	must(err)
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1),
		DNSNames:     []string{"*.example"},
		NotBefore:    time.Now().Add(-time.Hour),
		NotAfter:     time.Now().Add(24 * time.Hour),
	}
	certificate, err = x509.CreateCertificate(rand.Reader, template, template, private.Public(), private)
	must(err)
	key, err = x509.MarshalPKCS8PrivateKey(private)
	must(err)
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certificate}), pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key})
}

// writeCertificate writes a self-signed tls.crt and its tls.key into a folder.
func writeCertificate(args []string) {
	certificate, key := selfSigned()
	must(os.WriteFile(filepath.Join(args[0], "tls.crt"), certificate, 0o600))
	must(os.WriteFile(filepath.Join(args[0], "tls.key"), key, 0o600))
}
