package shop;

import java.security.Principal;
import org.springframework.http.ResponseEntity;
import org.springframework.web.bind.annotation.GetMapping;
import org.springframework.web.bind.annotation.PathVariable;
import org.springframework.web.bind.annotation.PutMapping;
import org.springframework.web.bind.annotation.RequestParam;
import org.springframework.web.bind.annotation.RestController;
import shop.Catalog.Product;

/** The shop's HTTP interface. Spring Security adds /login and /logout. */
@RestController
class Pages {
    private final Catalog catalog;

    Pages(Catalog catalog) {
        this.catalog = catalog;
    }

    @GetMapping("/account")
    String account(Principal user) {
        return "Hello, " + user.getName();
    }

    @GetMapping("/products/{id}")
    ResponseEntity<Product> product(@PathVariable long id) throws InterruptedException {
        return ResponseEntity.ofNullable(catalog.find(id));
    }

    @GetMapping("/unprotected/{id}")
    ResponseEntity<Product> unprotectedProduct(@PathVariable long id) throws InterruptedException {
        return ResponseEntity.ofNullable(catalog.findUnprotected(id));
    }

    @PutMapping("/products/{id}")
    void setPrice(@PathVariable long id, @RequestParam int cents) {
        catalog.setPrice(id, cents);
    }

    @PutMapping("/products")
    void setAllPrices(@RequestParam int cents) {
        catalog.setAllPrices(cents);
    }

    @GetMapping("/queries")
    long queries() {
        return catalog.queries();
    }
}
