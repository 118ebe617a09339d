from tests.helpers.forms import select_form

select_form()
