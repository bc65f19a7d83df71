"""Headless Chromium, driven as a person would."""

import os
import shutil

from selenium import webdriver
from selenium.common.exceptions import JavascriptException
from selenium.webdriver import ActionChains, Keys
from selenium.webdriver.support.wait import WebDriverWait

FLAGS = (
    "--headless",
    "--disable-gpu",
    "--disable-dev-shm-usage",
    "--no-first-run",
    # The browser talks to the servers of the tests and to nothing else.
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-quic",
    "--disable-sync",
    "--no-proxy-server",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
)


class Browser(webdriver.Chrome):
    def __init__(self):
        # Without both paths selenium would download them.
        program, driver = shutil.which("chromium"), shutil.which("chromedriver")
        assert None not in (program, driver), "install chromium and chromium-driver; see .ci/system-packages"
        options = webdriver.ChromeOptions()
        options.binary_location = program
        for flag in (*FLAGS, *(["--no-sandbox"] if os.geteuid() == 0 else [])):
            options.add_argument(flag)
        options.set_capability("goog:loggingPrefs", {"browser": "SEVERE"})
        super().__init__(options=options, service=webdriver.ChromeService(driver))

    def emulate(self, width=1280, height=800, scheme="light"):
        metrics = {"width": width, "height": height, "deviceScaleFactor": 1, "mobile": False}
        self.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", metrics)
        features = [{"name": "prefers-color-scheme", "value": scheme}]
        self.execute_cdp_cmd("Emulation.setEmulatedMedia", {"features": features})

    def value(self, expression, *arguments):
        return self.execute_script(f"return {expression}", *arguments)

    def texts(self, selector):
        found = self.value(
            "[...document.querySelectorAll(arguments[0])].map(one => one.textContent)", selector
        )
        return [" ".join(text.split()) for text in found]

    def until(self, condition):
        return WebDriverWait(self, 60, 0.05, [JavascriptException]).until(lambda _: condition())

    def see(self, selector, text=""):
        """Wait until an element of a loaded page contains a text."""
        self.until(lambda: any(text in one for one in self.texts(selector)))
        self.until(lambda: self.value("document.readyState") == "complete")

    def click(self, selector):
        self.see(selector)
        self.find_element("css selector", selector).click()

    def press(self, *keys):
        ActionChains(self).send_keys(*keys).perform()

    def has_focus(self, selector):
        return self.value("document.activeElement.matches(arguments[0])", selector)

    def tab_to(self, selector):
        self.see(selector)
        for _ in range(40):
            self.press(Keys.TAB)
            if self.has_focus(selector):
                assert self.value("getComputedStyle(document.activeElement).outlineStyle") != "none"
                return
        raise AssertionError(f"Tab does not reach {selector}")
